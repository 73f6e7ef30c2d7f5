//! `dgate module build`: writes a module with its files and packages as one JavaScript file.

use super::printed;
use super::show::{problem, report};
use crate::cli::bundler::{Entry, NOT_BUNDLED};
use crate::cli::{INVALID, complain};
use crate::config::{ConfigError, Problem};
use crate::js::read_module;
use crate::resource::{Language, Module};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Arguments of `dgate module build`.
#[derive(clap::Args)]
pub(in crate::cli) struct Build {
    /// The module (.ts, .js, .tsx or .jsx)
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    file: PathBuf,
    /// File for the result, instead of stdout; its folder is created if necessary
    #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    out: Option<PathBuf>,
    /// Keep `./NAME` as the import of a module, although a file with that name exists; repeatable
    #[arg(short, long, value_name = "NAME")]
    external: Vec<String>,
}

impl Build {
    pub(super) fn run(self) -> Result<ExitCode, String> {
        let about = |path: &Path, error: std::io::Error| format!("{}: {error}", path.display());
        let module = read_module(&self.file).map_err(|error| about(&self.file, error))?;
        let (code, inputs) = match self.code(&module) {
            Ok(built) => built,
            Err(problems) => {
                eprintln!("{}", report(&ConfigError::of(None, problems).into()));
                complain(NOT_BUNDLED, None);
                return Ok(ExitCode::from(INVALID));
            }
        };
        let Some(out) = &self.out else {
            printed(std::io::stdout().write_all(code.as_bytes()))?;
            return Ok(ExitCode::SUCCESS);
        };
        let mut read = inputs.iter().chain([&self.file]);
        if let Ok(target) = out.canonicalize()
            && read.any(|file| file.canonicalize().is_ok_and(|file| file == target))
        {
            let out = out.display();
            return Err(format!("{out} is an input: choose another file for --out"));
        }
        let folder = out.parent().unwrap_or(Path::new(""));
        std::fs::create_dir_all(folder).map_err(|error| about(folder, error))?;
        std::fs::write(out, &code).map_err(|error| about(out, error))?;
        eprintln!("dgate: wrote {}, {} bytes", out.display(), code.len());
        Ok(ExitCode::SUCCESS)
    }

    /// The JavaScript, and the other files that it was made from.
    fn code(&self, module: &Module) -> Result<(String, Vec<PathBuf>), Vec<Problem>> {
        let external = |name: &str| {
            let mut names = self.external.iter();
            names.any(|given| given.trim_start_matches("./") == name)
        };
        if let Some(bundled) = Entry::of(&self.file, module).bundle(&external)? {
            return Ok((bundled.source, bundled.inputs));
        }
        let language = match module.language {
            Language::JavaScript => dgate_typescript::Language::JavaScript,
            _ => dgate_typescript::Language::TypeScript,
        };
        let placed = |d: dgate_typescript::Diagnostic| {
            problem(Some(self.file.clone()), Some((d.line, d.column)), d.message)
        };
        match dgate_typescript::transpile(&module.name, &module.source, language) {
            Ok(out) => Ok((out.code, Vec::new())),
            Err(found) => Err(found.into_iter().map(placed).collect()),
        }
    }
}
