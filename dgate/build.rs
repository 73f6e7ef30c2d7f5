//! Lets a release build of the binary need less memory on Linux, if the linker can.
//!
//! - The functions of the start and of usual requests are linked next to each other. They are a small part of the code.
//!   Linux maps 64 KiB around each page that runs, so scattered functions would make half of the binary resident.
//!   `just order` writes their list; an outdated one only saves less.
//! - The relocations, which each start reads, are packed.

use std::env::var;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const SCRIPT: &str = "dist/order.ld";

/// glibc reads this format since 2.36. With an older one, the binary may link, but it does not start.
const PACK_RELOCATIONS: &str = "-Wl,-z,pack-relative-relocs";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if variable("PROFILE") != "release" || variable("CARGO_CFG_TARGET_OS") != "linux" {
        return;
    }
    if link_probe(PACK_RELOCATIONS).is_some_and(|probe| runs(&probe)) {
        println!("cargo::rustc-link-arg-bins={PACK_RELOCATIONS}");
    }
    // A profile-guided build gives its sections other names.
    if variable("CARGO_ENCODED_RUSTFLAGS").contains("profile-use") {
        return;
    }
    println!("cargo::rerun-if-changed={SCRIPT}");
    // GNU ld and lld know such scripts, but gold and mold do not.
    let order = format!("-T{}/{SCRIPT}", variable("CARGO_MANIFEST_DIR"));
    if link_probe(&order).is_some() {
        println!("cargo::rustc-link-arg-bins={order}");
    }
}

fn variable(name: &str) -> String {
    var(name).unwrap_or_default()
}

/// Links an empty program with this argument. `None` if that fails.
fn link_probe(argument: &str) -> Option<PathBuf> {
    let probe = Path::new(&variable("OUT_DIR")).join("empty");
    let source = probe.with_extension("rs");
    std::fs::write(&source, "fn main() {}").ok()?;
    let flags = variable("CARGO_ENCODED_RUSTFLAGS");
    let status = Command::new(variable("RUSTC"))
        .arg(source)
        .arg("-o")
        .arg(&probe)
        .args(["--target", &variable("TARGET")])
        .args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")))
        // The probe of an instrumented build would add to its profile.
        .args(
            flags
                .split('\x1f')
                .filter(|flag| !flag.is_empty() && !flag.contains("profile-")),
        )
        .arg(format!("-Clink-arg={argument}"))
        .stdout(Stdio::null())
        .status();
    status.ok()?.success().then_some(probe)
}

/// A binary for another target never runs here, because this machine says nothing about the C library there.
fn runs(probe: &Path) -> bool {
    if variable("TARGET") != variable("HOST") {
        return false;
    }
    let status = Command::new(probe).status();
    status.is_ok_and(|status| status.success())
}
