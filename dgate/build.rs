//! Links the functions of the start and of usual requests next to each other, in a release build of the binary.
//!
//! They are a small part of the code. Linux maps 64 KiB around each page that runs, so scattered functions would make
//! half of the binary resident. `just order` writes their list.

use std::env::var;
use std::path::Path;
use std::process::{Command, Stdio};

const SCRIPT: &str = "dist/order.ld";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let is = |name, value| var(name).is_ok_and(|set| set == value);
    let flags = var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    // A profile-guided build gives its sections other names.
    if !is("PROFILE", "release")
        || !is("CARGO_CFG_TARGET_OS", "linux")
        || flags.contains("profile-use")
    {
        return;
    }
    println!("cargo::rerun-if-changed={SCRIPT}");
    let argument = format!(
        "-T{}/{SCRIPT}",
        var("CARGO_MANIFEST_DIR").unwrap_or_default()
    );
    if can_link(&argument, &flags) == Some(true) {
        println!("cargo::rustc-link-arg-bins={argument}");
    }
}

/// Whether an empty program links with this argument. GNU ld and lld know such scripts, but gold and mold do not.
fn can_link(argument: &str, flags: &str) -> Option<bool> {
    let folder = var("OUT_DIR").ok()?;
    let source = Path::new(&folder).join("empty.rs");
    std::fs::write(&source, "fn main() {}").ok()?;
    let status = Command::new(var("RUSTC").ok()?)
        .arg(source)
        .args(["--out-dir", &folder, "--target", &var("TARGET").ok()?])
        .args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        .args(flags.split('\x1f').filter(|flag| !flag.is_empty()))
        .arg(format!("-Clink-arg={argument}"))
        .stdout(Stdio::null())
        .status();
    Some(status.ok()?.success())
}
