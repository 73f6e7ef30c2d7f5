//! `dgate module new`: writes a function or a template, with tests and types. It never overwrites
//! a file.

use super::env_types::declarations;
use super::templates::{NewFile, Template};
use super::types::{create_file, write_tsconfig};
use crate::cli::project::{Layout, Options, Survey};
use dgate_cli::wrangler;
use dgate_js::ModuleFile;
use dgate_model::config::{is_name, text};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

const FUNCTION: &str = r#"export const position = "last";

export default {
  async fetch(request, env, ctx) {
    const name = new URL(request.url).searchParams.get("name") ?? "world";
    return Response.json({ message: `Hello, ${name}!` });
  },
} satisfies ExportedHandler;
"#;

/// The example test. `NAME` is a placeholder for the module name.
const TEST: &str = r#"import { expect, gateway, test } from "dgate/test";

const gw = gateway({ plugins: ["module/NAME"] });

test("greets by name", async () => {
  const response = await gw.fetch("/NAME?name=Ann");
  expect(response.status).toBe(200);
  expect(await response.json()).toEqual({ message: "Hello, Ann!" });
});
"#;

const MANIFEST: &str = r#"{
  "private": true,
  "dgate": { "platform": "node" }
}
"#;

/// Arguments of `dgate module new`.
#[derive(clap::Args)]
pub(in crate::cli) struct New {
    /// Name of the module, such as hello or user-profile
    #[arg(value_name = "NAME", value_parser = module_name)]
    name: String,
    /// Folder for the files; created if necessary [default: the current folder]
    #[arg(short, long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    out: Option<PathBuf>,
    /// Fork this plugin, instead of starting from an example function
    #[arg(long, value_name = "PLUGIN", value_enum)]
    template: Option<Template>,
}

/// Validates a module name. Dots are rejected, because `a.test.ts`, `a.d.ts` and `a.config.ts` are
/// not served.
fn module_name(text: &str) -> Result<String, &'static str> {
    if text == "dgate" {
        return Err("`tsc` would ignore dgate.d.ts beside dgate.ts: choose another name");
    }
    if !is_name(text) || text.contains('.') {
        return Err(
            "use up to 64 lower-case letters and digits, with `-` or `_` between them, and no extension; \
             --out sets the folder",
        );
    }
    Ok(text.to_owned())
}

impl New {
    pub(super) fn run(self) -> Result<(), String> {
        let folder = self.out.clone().unwrap_or_default();
        let mut files = self.files();
        let packages = self.template.and_then(Template::packages);
        if packages.is_some() && folder.join("package.json").exists() {
            files.retain(|file| file.path != "package.json");
        }
        check_paths_are_free(&folder, &files)?;
        for file in &files {
            let path = folder.join(&file.path);
            let parent = path.parent().unwrap_or(&folder);
            std::fs::create_dir_all(parent).map_err(|error| write_error(parent, &error))?;
            create_file(&path, &file.contents).map_err(|error| write_error(&path, &error))?;
        }
        write_types(&folder)?;
        write_manifest(&folder)
            .map_err(|error| write_error(&folder.join("package.json"), &error))?;
        write_tsconfig(&folder).map_err(|(path, error)| write_error(&path, &error))?;
        if let Some(packages) = packages {
            eprintln!("hint: in its folder, first run `npm install --save-exact {packages}`");
        }
        self.print_next_steps(&folder);
        if let Some(template) = self.template {
            eprintln!(
                "hint: a copy gets no fixes. Unless you change the code, {}",
                dgate_model::shipped::copies::replacement_steps(&template.package())
            );
        }
        Ok(())
    }

    fn files(&self) -> Vec<NewFile> {
        let name = &self.name;
        if let Some(template) = self.template {
            return template.files(name);
        }
        vec![
            NewFile {
                path: format!("{name}.ts"),
                contents: FUNCTION.to_owned(),
            },
            NewFile {
                path: format!("{name}.test.ts"),
                contents: TEST.replace("NAME", name),
            },
        ]
    }

    fn print_next_steps(&self, folder: &Path) {
        let name = &self.name;
        let cd_hint = match &self.out {
            Some(folder) => format!(" after `cd {}`,", folder.display()),
            None => String::new(),
        };
        let dir = Path::new(".").join(folder);
        let declaring_file = match Survey::new(&dir, &Options::default()).layout {
            Layout::Bundles(_) => Some("a bundle".to_owned()),
            Layout::Configuration(file) => Some(file_name(&file)),
            Layout::Worker => wrangler::find(&dir).as_deref().map(file_name),
            Layout::Modules => None,
        };
        let usage_hint = match declaring_file {
            _ if self.template.is_some() => {
                format!("the first lines of {name}.ts show how to use it")
            }
            Some(file) => format!("`dgate dev` serves it after you add {name}.ts to {file}"),
            None => format!("`dgate dev` serves it at /{name}"),
        };
        eprintln!("hint:{cd_hint} `dgate module test` tests it, and {usage_hint}");
    }
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().display().to_string()
}

/// Checks all paths before the first write, so that a conflict leaves no partial project.
fn check_paths_are_free(folder: &Path, files: &[NewFile]) -> Result<(), String> {
    for file in files {
        let path = folder.join(&file.path);
        let mut reserved_paths = vec![path.clone()];
        // `hello.js` beside `hello.ts` would be a second module with this name.
        let stem = file.path.strip_suffix(".ts");
        if stem.is_some_and(|stem| !stem.contains('.')) {
            let extensions = ModuleFile::ENTRIES.iter();
            reserved_paths.extend(extensions.map(|extension| path.with_extension(extension)));
        }
        if let Some(existing_path) = reserved_paths
            .iter()
            .find(|path| path.symlink_metadata().is_ok())
        {
            return Err(format!(
                "{} exists already, so nothing was written: choose another name, or another folder with --out",
                existing_path.display()
            ));
        }
    }
    Ok(())
}

/// Writes a `package.json` that selects the Node builds of packages. Does nothing inside an
/// existing project, because its bundles must not change.
fn write_manifest(folder: &Path) -> std::io::Result<()> {
    let absolute = Path::new(".").join(folder).canonicalize()?;
    let is_project =
        |dir: &Path| dir.join("package.json").exists() || dir.join("node_modules").exists();
    if absolute.ancestors().any(is_project) {
        return Ok(());
    }
    create_file(&folder.join("package.json"), MANIFEST)
}

fn write_types(folder: &Path) -> Result<(), String> {
    let path = &folder.join("dgate.d.ts");
    let previous = text::read(path).ok();
    let types = declarations(folder, previous.as_deref());
    match create_file(path, &types) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            if previous.is_some_and(|text| text != types) {
                eprintln!(
                    "kept {}: it differs from the types of this version, which `dgate module types --out DIR` writes",
                    path.display()
                );
            }
            Ok(())
        }
        result => result.map_err(|error| write_error(path, &error)),
    }
}

fn write_error(path: &Path, error: &std::io::Error) -> String {
    format!("failed to write {}: {error}", path.display())
}
