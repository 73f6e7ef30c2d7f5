//! Runs one fuzz target of DGate with libFuzzer. `just fuzz` builds and starts it.
//!
//! `DGATE_FUZZ` selects the target. If `DGATE_FUZZ_DIR` is set, the target's seeds are first
//! written to `corpus` in that directory, and its dictionary to `words`. Arguments are passed to
//! libFuzzer.

#![no_main]

use std::alloc::{GlobalAlloc, Layout, System};
use std::io::{self, Write};
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::{env, fs, process};

#[cfg(dgate_fuzz)]
use dgate::{FUZZ_TARGETS, fuzz::FuzzTarget};

// For clippy, which checks this file without building the gateway.
#[cfg(not(dgate_fuzz))]
#[path = "../../../dgate/core/src/fuzz.rs"]
pub mod fuzz;
#[cfg(not(dgate_fuzz))]
use fuzz::FuzzTarget;
#[cfg(not(dgate_fuzz))]
const FUZZ_TARGETS: [FuzzTarget; 0] = [];

static TARGET: LazyLock<FuzzTarget> = LazyLock::new(|| {
    let name = env::var("DGATE_FUZZ").unwrap_or_default();
    let found = FUZZ_TARGETS.into_iter().find(|target| target.name == name);
    found.unwrap_or_else(|| {
        let names = FUZZ_TARGETS.map(|target| target.name).join(", ");
        eprintln!("unknown fuzz target `{name}`: choose one of {names}");
        process::exit(2)
    })
});

libfuzzer_sys::fuzz_target!(
    init: {
        if let Some(folder) = env::var_os("DGATE_FUZZ_DIR") {
            write_corpus_and_dictionary(&TARGET, folder.as_ref()).expect("DGATE_FUZZ_DIR must be writable");
        }
    },
    |input: &[u8]| check(input)
);

fn write_corpus_and_dictionary(target: &FuzzTarget, folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder.join("corpus"))?;
    for (number, seed) in target.seeds.iter().enumerate() {
        fs::write(folder.join(format!("corpus/seed-{number}")), seed)?;
    }
    let mut words = fs::File::create(folder.join("words"))?;
    for word in target.words {
        let escaped: String = word.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        writeln!(words, "\"{escaped}\"")?;
    }
    Ok(())
}

fn check(input: &[u8]) {
    LARGEST_ALLOCATION.store(0, Relaxed);
    (TARGET.check)(input);
    // Inputs are only a few KiB, so a large allocation means that the parser trusts a length field.
    let largest = LARGEST_ALLOCATION.load(Relaxed);
    assert!(largest <= 4 << 20, "an allocation of {largest} bytes");
}

/// The size of the largest allocation for the current input. libFuzzer's own limit needs a
/// sanitizer.
static LARGEST_ALLOCATION: AtomicUsize = AtomicUsize::new(0);

/// Wraps the system allocator to record the largest allocation.
struct TrackingAllocator;

#[global_allocator]
static ALLOCATOR: TrackingAllocator = TrackingAllocator;

// SAFETY: every call is delegated to the system allocator with the caller's layout.
unsafe impl GlobalAlloc for TrackingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        LARGEST_ALLOCATION.fetch_max(layout.size(), Relaxed);
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }
}
