//! Extracts the README's program, and the Rust code blocks of the manual and of all READMEs.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::{env, fs};

const README: &str = "../../README.md";

const ADDRESSES: [(&str, &str); 3] = [
    ("127.0.0.1:8080", "LISTEN"),
    ("http://127.0.0.1:9000", "UPSTREAM"),
    ("http://127.0.0.1:9001", "UPSTREAM"),
];

/// Markdown files, and the directories to search for them.
const DOCUMENTATION: [&str; 7] = [
    README,
    "../README.md",
    "../../dgate",
    "../../dgate-macros",
    "../../docs",
    "../../examples",
    "../../plugins",
];

/// Build output, and the style guide, whose fragments show a style instead of an API.
const SKIPPED: [&str; 4] = ["book", "node_modules", "target", "style.md"];

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("main.rs"), readme_program()?)?;
    let mut blocks = Vec::new();
    for path in DOCUMENTATION {
        collect_blocks(Path::new(path), &mut blocks)?;
    }
    // Notices new pages.
    println!("cargo::rerun-if-changed=../../docs");
    fs::write(out.join("blocks.rs"), blocks.concat())?;
    Ok(())
}

/// Adds one module for each Rust code block under `path`.
fn collect_blocks(path: &Path, blocks: &mut Vec<String>) -> Result<(), Box<dyn Error>> {
    if SKIPPED.iter().any(|name| path.ends_with(name)) {
        return Ok(());
    }
    if path.is_dir() {
        return fs::read_dir(path)?.try_for_each(|entry| collect_blocks(&entry?.path(), blocks));
    }
    if path.extension().is_none_or(|extension| extension != "md") {
        return Ok(());
    }
    println!("cargo::rerun-if-changed={}", path.display());
    let page = fs::read_to_string(path)?;
    let mut lines = page.lines().zip(1..);
    while lines.any(|(line, _)| line.trim_start().starts_with("```rust")) {
        // Compiler errors quote the line, and with it its origin.
        let code: String = lines
            .by_ref()
            .take_while(|(line, _)| line.trim() != "```")
            .map(|(line, number)| format!("{line} // {}:{number}\n", path.display()))
            .collect();
        blocks.push(format!(
            "mod block_{} {{\n{}}}\n",
            blocks.len(),
            with_context(&code)
        ));
    }
    Ok(())
}

/// A program must be complete. A fragment becomes a function body, with the context of
/// `tests/blocks/mod.rs`.
fn with_context(code: &str) -> String {
    if code.contains("fn main(") {
        return code.to_owned();
    }
    format!(
        "use super::*;
        #[allow(unsafe_code, reason = \"WebAssembly exports its functions by name\")]
        async fn fragment(upstream: Upstream, ctx: &Exchange, req: Request, setup: &Setup, pool: Pool) -> Result<(), BoxError> {{
            let _ = {{\n{code}}};
            Ok(())
        }}\n"
    )
}

/// The last Rust block of the README, with environment variables instead of its fixed addresses.
fn readme_program() -> Result<String, Box<dyn Error>> {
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
    Ok(program)
}
