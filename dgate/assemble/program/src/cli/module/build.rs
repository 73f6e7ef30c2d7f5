//! `dgate module build`: writes a module with its files and packages as one JavaScript file.

use super::ignore_broken_pipe;
use super::show::report;
use crate::cli::print_error;
use crate::cli::project::problem;
use dgate_cli::INVALID;
use dgate_cli::bundler::{Entry, NOT_BUNDLED, original_position};
use dgate_js::{Fault, ModuleFile, read_module};
use dgate_model::config::{ConfigError, Problem};
use dgate_model::input::source_map::comment;
use dgate_model::resource::{Language, Module, WasmFiles};
use dgate_typescript::{BUNDLE, SourceMap};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Maximum number of positions per line in a source map. Each lookup reads its line from the start.
const MAX_MAPPINGS_PER_LINE: usize = 256;

/// Arguments of `dgate module build`.
#[derive(clap::Args)]
pub(in crate::cli) struct Build {
    /// The module (.ts, .js, .tsx or .jsx)
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    file: PathBuf,
    /// Write to this file instead of stdout, creating its folder if necessary
    #[arg(short, long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    out: Option<PathBuf>,
    /// Keep `./NAME` as a module import instead of bundling the file with that name; repeatable
    #[arg(short, long, value_name = "NAME")]
    external: Vec<String>,
}

/// A built module.
struct Output {
    code: String,
    wasm: Option<WasmFiles>,
    /// The files that it was built from, except for the entry.
    inputs: Vec<PathBuf>,
}

impl Build {
    pub(super) fn run(self) -> Result<ExitCode, String> {
        let file_error =
            |path: &Path, error: std::io::Error| format!("{}: {error}", path.display());
        let module = read_module(&self.file).map_err(|error| file_error(&self.file, error))?;
        let Output { code, wasm, inputs } = match self.code(&module) {
            Ok(built) => built,
            Err(problems) => {
                eprintln!(
                    "{}",
                    report(&ConfigError::from_problems(None, problems).into())
                );
                print_error(NOT_BUNDLED, None);
                return Ok(ExitCode::from(INVALID));
            }
        };
        let Some(out) = &self.out else {
            if wasm.is_some() {
                return Err("the module has WebAssembly files, which are written beside the output: add --out FILE".to_owned());
            }
            ignore_broken_pipe(std::io::stdout().write_all(code.as_bytes()))?;
            return Ok(ExitCode::SUCCESS);
        };
        let is_input = |path: &Path| {
            let mut all_inputs = inputs.iter().chain([&self.file]);
            path.canonicalize().is_ok_and(|target| {
                all_inputs.any(|file| file.canonicalize().is_ok_and(|file| file == target))
            })
        };
        if is_input(out) {
            let out = out.display();
            return Err(format!("{out} is an input: choose another file for --out"));
        }
        let folder = out.parent().unwrap_or(Path::new(""));
        std::fs::create_dir_all(folder).map_err(|error| file_error(folder, error))?;
        for (name, bytes) in wasm.iter().flat_map(WasmFiles::named_contents) {
            let path = out.with_file_name(name);
            if std::fs::read(&path).is_ok_and(|existing| existing == bytes) {
                continue;
            }
            if is_input(&path) {
                let path = path.display();
                return Err(format!(
                    "{path} is an input: choose another folder for --out"
                ));
            }
            std::fs::write(&path, bytes).map_err(|error| file_error(&path, error))?;
            eprintln!("dgate: wrote {}, {} bytes", path.display(), bytes.len());
        }
        std::fs::write(out, &code).map_err(|error| file_error(out, error))?;
        eprintln!("dgate: wrote {}, {} bytes", out.display(), code.len());
        Ok(ExitCode::SUCCESS)
    }

    fn code(&self, module: &Module) -> Result<Output, Vec<Problem>> {
        let external = |name: &str| {
            let mut names = self.external.iter();
            names.any(|external_name| external_name.trim_start_matches("./") == name)
        };
        if let Some(bundled) = Entry::for_module(&self.file, module).bundle(&external)? {
            self.check(Module::new(
                "default",
                &*module.name,
                Language::JavaScript,
                &*bundled.source,
            ))?;
            return Ok(Output {
                code: bundled.source,
                wasm: bundled.wasm,
                inputs: bundled.inputs,
            });
        }
        self.check(module.clone())?;
        let language = match module.language {
            Language::JavaScript => dgate_typescript::Language::JavaScript,
            _ => dgate_typescript::Language::TypeScript,
        };
        let to_problem = |d: dgate_typescript::Diagnostic| {
            problem(Some(self.file.clone()), Some((d.line, d.column)), d.message)
        };
        let out = dgate_typescript::transpile(&module.name, &module.source, language)
            .map_err(|found| found.into_iter().map(to_problem).collect::<Vec<_>>())?;
        let wasm = module.wasm.as_deref().cloned();
        let mut code = out.code;
        if let Some(map) = &out.map {
            code = self.append_source_map(&code, map);
            wasm.clone().unwrap_or_default().add_list(&mut code);
        }
        let inputs = Vec::new();
        Ok(Output { code, wasm, inputs })
    }

    /// Rejects a module that no gateway would accept, such as one with an unavailable import.
    fn check(&self, module: Module) -> Result<(), Vec<Problem>> {
        let path = self.file.clone();
        let built = ModuleFile { path, module };
        let to_problem = |fault: Fault| {
            let (file, position) =
                original_position(&built.path, &built.module.source, fault.position);
            problem(Some(file), position, fault.detail)
        };
        let problems: Vec<_> = built.faults().into_iter().map(to_problem).collect();
        if !problems.is_empty() {
            return Err(problems);
        }
        Ok(())
    }

    /// Adds the bundle marker and an inline source map to transpiled code, so that errors report
    /// their original positions.
    fn append_source_map(&self, code: &str, map: &SourceMap) -> String {
        let entries = |(text, line): (&str, u32)| {
            let positions = token_starts(text)
                .take(MAX_MAPPINGS_PER_LINE)
                .filter_map(|column| {
                    let (to_line, to_column) = map.original(line, column + 1)?;
                    Some([column, to_line.checked_sub(1)?, to_column.checked_sub(1)?])
                });
            let mut entries: Vec<_> = positions.collect();
            entries.dedup_by_key(|[_, line, column]| (*line, *column));
            entries
        };
        let lines = code.split('\n').zip(1..).map(entries);
        let name = self.file.file_name().unwrap_or_default().to_string_lossy();
        let map = comment(&name, std::iter::once(Vec::new()).chain(lines));
        // A shebang is valid only on the first line, which the bundle marker now occupies, so
        // comment it out.
        let shebang_prefix = if code.starts_with("#!") { "//" } else { "" };
        format!("{BUNDLE}\n{shebang_prefix}{}\n{map}", code.trim_end())
    }
}

/// The offsets in a line at which a word or a punctuation mark starts.
fn token_starts(line: &str) -> impl Iterator<Item = u32> {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$' | 0x80..);
    let pairs = std::iter::once(b' ').chain(line.bytes()).zip(line.bytes());
    pairs.zip(0..).filter_map(move |((before, byte), offset)| {
        let continues = is_word(before) && is_word(byte);
        (byte != b' ' && !continues).then_some(offset)
    })
}
