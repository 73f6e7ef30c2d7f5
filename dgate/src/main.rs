//! The binary `dgate`: the builder with a configuration file, and a command line.

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};
use std::time::Duration;

/// Links mimalloc, whose `malloc` and `free` replace those of the process, also for C libraries. As Rust's
/// `#[global_allocator]`, it would be called through `mi_malloc_aligned`, which is slow for most sizes. The standard
/// library's system allocator calls `malloc`. With the `malloc` of glibc, a request takes about 14 % more CPU.
#[used]
static LINKED: unsafe fn(&MiMalloc, Layout) -> *mut u8 = <MiMalloc as GlobalAlloc>::alloc;

#[allow(
    unsafe_code,
    reason = "any thread may collect at any time, and an option is one word that mimalloc reads at each use"
)]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
}

/// An option of mimalloc that has another value during the start.
struct StartOption {
    /// Its place in `mi_option_e` of `mimalloc.h`.
    number: c_int,
    default: c_long,
    value: c_long,
}

/// The start frees much memory, and what reuses it is resident even if it is never used. These options save 18 MB with
/// 5,000 stored routes. They cost system calls, so they do not stay.
static START_OPTIONS: [StartOption; 2] = [
    // `purge_delay` in ms. Each new thread takes pages for all sizes, and uses a small part of them.
    StartOption {
        number: 15,
        default: 1000,
        value: 0,
    },
    // `arena_max_object_size` in KiB. sled allocates 27 MB of zeroed tables, and new mappings need not be cleared.
    StartOption {
        number: 45,
        default: 2 << 20,
        value: 1 << 10,
    },
];

/// How long the [`START_OPTIONS`] apply.
const START: Duration = Duration::from_secs(2);

/// Returns freed memory to the system. mimalloc does that only while it allocates, so an idle gateway would keep the
/// memory of replaced modules and freed engines.
fn return_memory(options: &[&StartOption]) {
    std::thread::sleep(START);
    restore(options);
    // mimalloc ignores threads that have never allocated.
    drop(std::hint::black_box(Box::new(0_u8)));
    loop {
        std::thread::sleep(Duration::from_secs(1));
        mi_collect(false);
    }
}

fn restore(options: &[&StartOption]) {
    for option in options {
        mi_option_set(option.number, option.default);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::process::ExitCode {
    // With another value, a variable has set the option, or another release of mimalloc has other numbers.
    let has_default = |option: &&StartOption| mi_option_get(option.number) == option.default;
    let options: Vec<_> = START_OPTIONS.iter().filter(has_default).collect();
    for option in &options {
        mi_option_set(option.number, option.value);
    }
    let thread = std::thread::Builder::new().name("dgate-memory".to_owned());
    let changed = options.clone();
    // Without the thread, memory is returned later.
    if thread.spawn(move || return_memory(&changed)).is_err() {
        restore(&options);
    }
    dgate::DGate::builder().cli().await
}
