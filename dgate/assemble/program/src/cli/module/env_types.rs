//! Generates the `WranglerEnv` interface in `dgate.d.ts` from a wrangler file's variables and
//! bindings. `Env` extends this interface unless that could break the project's existing types.

use super::project::{describe, find_project_root};
use dgate_cli::bundler::extension;
use dgate_cli::wrangler::env_types;
use dgate_js::TYPES;
use dgate_model::config::text;
use std::path::{Path, PathBuf};

const TYPED_ENV: &str = "interface Env extends WranglerEnv {}";

/// Returns the contents of `dgate.d.ts` for a folder. `previous` is the existing file's contents,
/// if any.
pub(super) fn declarations(folder: &Path, previous: Option<&str>) -> String {
    let Some(project) = find_project_root(folder) else {
        return TYPES.to_owned();
    };
    let types = match env_types(&project) {
        Ok(types) => types,
        Err(problems) => {
            let problems = describe(&problems);
            eprintln!("warning: `Env` has no types from the wrangler file: {problems}");
            return TYPES.to_owned();
        }
    };
    let mut declarations = format!(
        "{TYPES}\n/** The variables, secrets and bindings of the wrangler file. */\ninterface WranglerEnv {{\n"
    );
    for (name, type_name) in types {
        declarations += &format!("  {}: {type_name};\n", quote_property_name(&name));
    }
    declarations += "}\n";
    if let Some(file) = find_env_declaration(&project) {
        eprintln!(
            "kept the `Env` of {}: use `WranglerEnv` for the types generated from the wrangler file",
            file.display()
        );
    } else if previous.is_some_and(|text| !text.contains(TYPED_ENV)) {
        eprintln!(
            "kept `any` for the values in `Env`: to generate types from the wrangler file, delete dgate.d.ts and run this again"
        );
    } else {
        declarations += &format!("\n{TYPED_ENV}\n");
    }
    declarations
}

fn quote_property_name(name: &str) -> String {
    let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_word && name.starts_with(|first: char| !first.is_ascii_digit()) {
        return name.to_owned();
    }
    serde_json::Value::from(name).to_string()
}

/// Finds a project file that already declares `Env`, such as the output of `wrangler types`.
fn find_env_declaration(folder: &Path) -> Option<PathBuf> {
    let entries = Path::new(".").join(folder).read_dir().ok()?;
    entries.flatten().find_map(|entry| {
        let name = entry.file_name();
        let path = folder.join(&name);
        if name == "node_modules"
            || name == "dgate.d.ts"
            || name.as_encoded_bytes().starts_with(b".")
        {
            return None;
        }
        // Does not follow links, because they may form a loop.
        if entry.file_type().ok()?.is_dir() {
            return find_env_declaration(&path);
        }
        let is_typescript = matches!(extension(&path), "ts" | "tsx" | "mts" | "cts");
        if !is_typescript {
            return None;
        }
        let declared = dgate_typescript::declarations(&text::read(&path).ok()?);
        declared.types.contains("Env").then_some(path)
    })
}
