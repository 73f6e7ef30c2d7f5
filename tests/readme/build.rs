//! Copies the Rust program out of the README. Variables take the place of its fixed addresses.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

const README: &str = "../../README.md";

const ADDRESSES: [(&str, &str); 3] = [
    ("127.0.0.1:8080", "LISTEN"),
    ("http://127.0.0.1:9000", "UPSTREAM"),
    ("http://127.0.0.1:9001", "UPSTREAM"),
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed={README}");
    let readme = fs::read_to_string(README)?;
    let (_, rest) = readme
        .rsplit_once("```rust\n")
        .ok_or("the README has no program")?;
    let (program, _) = rest.split_once("```").ok_or("the program has no end")?;
    let mut program = program.to_owned();
    for (address, variable) in ADDRESSES {
        let lookup = format!("std::env::var({variable:?})?");
        program = program.replace(&format!("{address:?}"), &lookup);
    }
    fs::write(Path::new(&env::var("OUT_DIR")?).join("main.rs"), program)?;
    Ok(())
}
