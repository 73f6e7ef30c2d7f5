//! Links the functions of the start and of usual requests next to each other, in a release build of the binary.
//!
//! They are a small part of the code. Linux maps 64 KiB around each page that runs, so scattered functions would make
//! half of the binary resident. `just order` writes their list.

use std::env::var;
use std::path::Path;
use std::process::{Command, Stdio};

const LIST: &str = "dist/order.txt";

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
    println!("cargo::rerun-if-changed={LIST}");
    if let Some(argument) = write_script().map(|script| format!("-T{script}"))
        && can_link(&argument, &flags) == Some(true)
    {
        println!("cargo::rustc-link-arg-bins={argument}");
    }
}

/// Writes the linker script, and returns its path. The first name that matches a function decides its place.
fn write_script() -> Option<String> {
    let list = std::fs::read_to_string(LIST).ok()?;
    let mut script = "SECTIONS { .text.usual : {\n".to_owned();
    for name in list.lines().filter(|line| !line.starts_with('#')) {
        script += &format!("*(.text.{name} .text.unlikely.{name})\n");
    }
    let path = format!("{}/order.ld", var("OUT_DIR").ok()?);
    std::fs::write(&path, script + "} } INSERT BEFORE .text;\n").ok()?;
    Some(path)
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
