//! The binary `dgate`: the builder with a configuration file, and a command line.

use mimalloc::MiMalloc;
use std::alloc::{GlobalAlloc, Layout};

/// Links mimalloc, whose `malloc` and `free` replace those of the process, also for C libraries. As Rust's
/// `#[global_allocator]`, it would be called through `mi_malloc_aligned`, which is slow for most sizes. The standard
/// library's system allocator calls `malloc`. With the `malloc` of glibc, a request takes about 14 % more CPU.
#[used]
static LINKED: unsafe fn(&MiMalloc, Layout) -> *mut u8 = <MiMalloc as GlobalAlloc>::alloc;

#[allow(
    unsafe_code,
    reason = "any thread may call this function of mimalloc at any time"
)]
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

/// Returns freed memory to the system. mimalloc does that only while it allocates, so an idle gateway would keep the
/// memory of replaced modules and freed engines.
fn return_memory() {
    // mimalloc ignores threads that have never allocated.
    drop(std::hint::black_box(Box::new(0_u8)));
    loop {
        std::thread::sleep(std::time::Duration::from_secs(1));
        mi_collect(false);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::process::ExitCode {
    // Without the thread, memory is returned later.
    let _ = std::thread::Builder::new()
        .name("dgate-memory".to_owned())
        .spawn(return_memory);
    dgate::DGate::builder().cli().await
}
