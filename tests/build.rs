//! Links the integration tests at a fixed address. Each test starts the large binary again, and
//! a position-independent executable would be relocated every time.

use std::env::var;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if var("TARGET").is_ok_and(|target| target.ends_with("-linux-gnu")) {
        println!("cargo::rustc-link-arg-tests=-no-pie");
    }
}
