//! Locates and runs the esbuild executable, and parses its errors.
//!
//! esbuild writes a metafile only together with output files, so a build writes to a temporary
//! folder. The paths of external imports are relative to `--outdir`, which therefore remains the
//! entry's folder, while `--entry-names` leads to the temporary folder.

use super::Entry;
use super::graph::Graph;
use super::imports::{extension, is_node};
use super::platform::Platform;
use super::source_map;
use dgate_js::ModuleFile;
use dgate_model::input::source_map::comment;
use dgate_model::resource::Language;
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// Timeout for one esbuild run. Large bundles take about a second.
const TIMEOUT: Duration = Duration::from_secs(60);

const OPTIONS: &[&str] = &[
    "--bundle",
    "--format=esm",
    "--target=es2022",
    "--define:process.env.NODE_ENV=\"production\"",
    "--define:global=globalThis",
    // Error classes often take their `name` from their constructor, which esbuild may rename.
    "--keep-names",
    "--loader:.html=text",
    "--loader:.css=text",
    "--loader:.svg=text",
    "--loader:.md=text",
    "--loader:.sql=text",
    "--loader:.bin=binary",
    // The import stays in the bundle, where `wasm.rs` replaces it.
    "--loader:.wasm=copy",
    "--define:import.meta.url=\"file:///index.js\"",
    "--external:dgate",
    "--external:cloudflare:*",
    "--sourcemap=external",
    "--sources-content=false",
    "--outdir=.",
    "--log-level=error",
    "--log-limit=0",
    "--color=false",
];

/// The default `tsconfig.json`, which gives TypeScript the same semantics as in an unbundled
/// module.
const TSCONFIG: &str =
    r#"{"compilerOptions":{"experimentalDecorators":true,"useDefineForClassFields":true}}"#;

/// Starts the names of the copies of imported `.wasm` files, and their paths in the bundle.
pub(super) const COPY_PREFIX: &str = "dgate-wasm-";

/// The subfolder of the temporary folder that holds stubs for missing modules.
const REPLACEMENTS_FOLDER: &str = "missing";

/// Project folders that may contain esbuild. Some package managers do not hoist wrangler's copy to
/// `node_modules/.bin`.
const PROGRAM_FOLDERS: [&str; 3] = [
    "node_modules/.bin",
    "node_modules/wrangler/node_modules/.bin",
    "node_modules/.pnpm/node_modules/.bin",
];

/// The version of each program. An upgrade during the process is noticed by the program's file.
static VERSIONS: Mutex<BTreeMap<PathBuf, String>> = Mutex::new(BTreeMap::new());

/// Finds esbuild in the nearest project, falling back to `PATH`.
pub(super) fn find(root: &Path) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let project_folders = root
        .ancestors()
        .flat_map(|dir| PROGRAM_FOLDERS.map(|folder| dir.join(folder)));
    let folders = project_folders.chain(std::env::split_paths(&path));
    // pnpm's shims locate the executable by a relative path, which breaks behind a symlink.
    folders
        .filter_map(|folder| folder.canonicalize().ok())
        .map(|folder| folder.join("esbuild"))
        .find(|file| file.is_file())
}

/// An error reported by esbuild.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct EsbuildError {
    pub(super) text: String,
    /// Relative to the entry's folder. Empty without a position.
    pub(super) file: String,
    pub(super) position: Option<(u32, u32)>,
}

impl EsbuildError {
    /// Returns the import specifier if this is a resolution error.
    pub(super) fn unresolved(&self) -> Option<&str> {
        let quoted = self.text.strip_prefix("Could not resolve \"")?;
        quoted.strip_suffix('"')
    }

    /// Returns the unresolved import specifier if it refers to a Node built-in module.
    pub(super) fn node_module(&self) -> Option<&str> {
        self.unresolved().filter(|name| is_node(name))
    }
}

/// Runs esbuild for one entry point.
pub(super) struct Esbuild {
    pub(super) platform: Platform,
    pub(super) program: PathBuf,
    /// The canonical path of the entry's folder.
    pub(super) root: PathBuf,
    /// A temporary folder, removed on drop.
    temp_dir: PathBuf,
    /// The arguments, except for `externals` and the paths in the temporary folder.
    pub(super) options: Vec<String>,
    /// The arguments that mark gateway modules as external.
    externals: Vec<String>,
    /// The source of the entry, unless esbuild can read its file.
    stdin: Option<String>,
}

impl Esbuild {
    /// Prepares the command line. For each name in `modules`, `./NAME` in the entry's folder is
    /// marked as external.
    pub(super) fn new(
        program: PathBuf,
        root: PathBuf,
        entry: &Entry<'_>,
        modules: &BTreeSet<String>,
    ) -> Result<Self, String> {
        let platform = Platform::for_folder(&root)?;
        let options = OPTIONS.iter().chain(platform.options());
        let mut arguments: Vec<_> = options.map(|&option| option.to_owned()).collect();
        arguments.push(format!("--banner:js={}", dgate_typescript::BUNDLE));
        for name in dgate_js::node_modules() {
            arguments.extend(["", "node:"].map(|prefix| format!("--external:{prefix}{name}")));
        }
        let mut externals = Vec::new();
        for name in modules {
            // Use an absolute path, because `--external:./NAME` would also match imports of
            // `./NAME` in other folders and in packages.
            let path = root.join(name);
            let external = |end| format!("--external:{}{end}", path.display());
            externals.extend(["", ".ts", ".js"].map(external));
        }
        let has_tsconfig = |dir: &Path| {
            let names = ["tsconfig.json", "jsconfig.json"];
            names.iter().any(|name| dir.join(name).is_file())
        };
        if !root.ancestors().any(has_tsconfig) {
            arguments.push(format!("--tsconfig-raw={TSCONFIG}"));
        }
        let name = entry.file.file_name().unwrap_or_default().to_string_lossy();
        let stdin = (!can_esbuild_read_file(entry)).then(|| entry.source.to_owned());
        if stdin.is_some() {
            let loader = match (extension(entry.file), entry.language) {
                (loader @ ("tsx" | "jsx"), _) => loader,
                (_, Language::JavaScript) => "js",
                _ => "ts",
            };
            arguments.extend([format!("--sourcefile={name}"), format!("--loader={loader}")]);
        } else {
            arguments.push(format!("./{name}"));
        }
        let temp_dir = std::env::temp_dir().join(format!("dgate-{:016x}", fastrand::u64(..)));
        let created = std::fs::DirBuilder::new().mode(0o700).create(&temp_dir);
        let created = created.and_then(|()| temp_dir.canonicalize());
        let temp_dir = created.map_err(|error| {
            format!("cannot create {}: {error}: set TMPDIR", temp_dir.display())
        })?;
        Ok(Self {
            platform,
            program,
            root,
            temp_dir,
            options: arguments,
            externals,
            stdin,
        })
    }

    /// Adds a Worker's options, which override the defaults.
    pub(super) fn configure_worker(&mut self, arguments: &[String]) {
        // wrangler sets no TypeScript defaults, and the esbuild shipped with wrangler 3 lacks this
        // option.
        self.options
            .retain(|argument| !argument.starts_with("--tsconfig-raw="));
        self.options.extend_from_slice(arguments);
    }

    /// The file that replaces the nearest `tsconfig.json`, if a Worker has one.
    pub(super) fn explicit_tsconfig(&self) -> Option<&Path> {
        let mut arguments = self.options.iter();
        let path = arguments.find_map(|argument| argument.strip_prefix("--tsconfig="));
        path.map(Path::new)
    }

    /// Provides a stub for a missing import through `NODE_PATH`, which esbuild searches last. An
    /// alias or external would also override the `browser` field and other packages' dependencies.
    pub(super) fn add_module(&self, import: &str, code: &str) -> Result<(), Vec<EsbuildError>> {
        if import.split('/').any(|part| part == "..") {
            return Ok(());
        }
        let code = without_frames(code);
        let folder = self.temp_dir.join(REPLACEMENTS_FOLDER).join(import);
        let write_result = std::fs::create_dir_all(&folder)
            .and_then(|()| std::fs::write(folder.join("package.json"), "{}"))
            .and_then(|()| std::fs::write(folder.join("index.js"), code));
        write_result.map_err(|error| self.run_error(error))
    }

    /// Removes the stubs that [`Self::add_module`] has provided.
    pub(super) fn remove_modules(&self) -> Result<(), Vec<EsbuildError>> {
        match std::fs::remove_dir_all(self.temp_dir.join(REPLACEMENTS_FOLDER)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(self.run_error(error)),
            _ => Ok(()),
        }
    }

    /// If `input` is inside the temporary folder, returns that folder's path as esbuild spells it.
    pub(super) fn temp_dir_prefix<'a>(&self, input: &'a str) -> Option<&'a str> {
        let name = self.temp_dir.file_name()?.to_str()?;
        let input = input.trim_start_matches("(disabled):");
        input.get(..input.find(name)? + name.len())
    }

    /// Asks the program for its version, because it may be a script that selects an installation.
    pub(super) fn version(&self) -> Option<String> {
        let mut versions = VERSIONS.lock();
        if !versions.contains_key(&self.program) {
            self.run(&["--version"], None).ok()?;
            versions.insert(self.program.clone(), self.read("stdout").ok()?);
        }
        versions.get(&self.program).cloned()
    }

    /// Bundles the entry, and returns its import graph. [`Self::code`] returns the bundle.
    pub(super) fn build(&self) -> Result<Graph, Vec<EsbuildError>> {
        self.build_with(None)
    }

    /// Like [`Self::build`], with a script that runs before all others.
    pub(super) fn build_with_script(&self, code: &str) -> Result<Graph, Vec<EsbuildError>> {
        let path = self.temp_dir.join("first.mjs");
        std::fs::write(&path, without_frames(code)).map_err(|error| self.run_error(error))?;
        self.build_with(Some(format!("--inject:{}", path.display())))
    }

    fn build_with(&self, option: Option<String>) -> Result<Graph, Vec<EsbuildError>> {
        let to_file_system_root = "../".repeat(self.root.components().count() - 1);
        let temp_dir = self.temp_dir.to_string_lossy();
        let outputs = [
            format!("--entry-names={to_file_system_root}.{temp_dir}/out"),
            format!("--asset-names={to_file_system_root}.{temp_dir}/{COPY_PREFIX}[hash]"),
            // esbuild cannot compute a relative path between two outputs outside `--outdir`.
            format!("--public-path={COPY_PREFIX}"),
            format!("--metafile={temp_dir}/meta.json"),
        ];
        let arguments = self.options.iter().chain(&self.externals).chain(&outputs);
        let arguments: Vec<_> = arguments.chain(&option).map(String::as_str).collect();
        self.run(&arguments, self.stdin.as_deref())
            .map_err(|errors| self.outdated_error().unwrap_or(errors))?;
        serde_json::from_str(&self.read("meta.json")?).map_err(|error| self.run_error(error))
    }

    /// Returns an error if the program is too old for `--tsconfig-raw`, and the build uses it.
    fn outdated_error(&self) -> Option<Vec<EsbuildError>> {
        let mut options = self.options.iter();
        options.find(|option| option.starts_with("--tsconfig-raw="))?;
        let version = self.version()?;
        let minor: u32 = version
            .strip_prefix("0.")?
            .split('.')
            .next()?
            .parse()
            .ok()?;
        (minor < 18).then(|| {
            self.run_error(format!(
                "its version is {}, but 0.18 or later is needed: run `npm install --save-dev esbuild`",
                version.trim()
            ))
        })
    }

    /// Returns the bundle of the last build, with an inline source map.
    pub(super) fn code(&self, graph: &Graph) -> Result<String, Vec<EsbuildError>> {
        if let Some(file) = graph.stylesheet() {
            return Err(vec![EsbuildError {
                text: format!(
                    "cannot import the CSS module `{file}`: remove `.module` from its name to import its text"
                ),
                ..EsbuildError::default()
            }]);
        }
        let mut code = self.read("out.js")?;
        // Input paths appear in comments and function names, so replace the random path to keep the
        // output reproducible.
        if let Some(path) = graph.inputs().find_map(|input| self.temp_dir_prefix(input)) {
            code = code.replace(path, "dgate");
        }
        let map = source_map::inline_comment(&self.read("out.js.map")?, &self.temp_dir, &self.root);
        Ok(code + &map.ok_or_else(|| self.run_error("its source map is invalid"))?)
    }

    /// Strips whitespace and comments from a finished bundle, without renaming identifiers.
    pub(super) fn compact(&self, code: &str) -> Result<String, Vec<EsbuildError>> {
        let banner = format!("--banner={}", dgate_typescript::BUNDLE);
        let arguments = [
            "--minify-whitespace",
            "--log-level=error",
            "--color=false",
            &banner,
        ];
        self.run(&arguments, Some(code))?;
        self.read("stdout")
    }

    /// Reads a file in the temporary folder.
    fn read(&self, name: &str) -> Result<String, Vec<EsbuildError>> {
        std::fs::read_to_string(self.temp_dir.join(name)).map_err(|error| self.run_error(error))
    }

    fn run(&self, arguments: &[&str], stdin: Option<&str>) -> Result<(), Vec<EsbuildError>> {
        let status = self
            .spawn_and_wait(arguments, stdin)
            .map_err(|error| self.run_error(error))?;
        if status.success() {
            return Ok(());
        }
        let stderr = std::fs::read(self.temp_dir.join("stderr")).unwrap_or_default();
        let stderr = String::from_utf8_lossy(&stderr);
        let mut found = parse_errors(&stderr);
        if found.is_empty() {
            let lines = stderr
                .lines()
                .map(str::trim)
                .filter(|line| !line.is_empty());
            let start: Vec<_> = lines.take(8).collect();
            return Err(self.run_error(format!("{status}: {}", start.join(" "))));
        }
        for message in &mut found {
            message.position = message
                .position
                .map(|at| self.to_char_position(message, at));
        }
        Err(found)
    }

    /// Runs esbuild and waits for it to exit. Output is redirected to files, because a full pipe
    /// would block the process.
    fn spawn_and_wait(&self, arguments: &[&str], stdin: Option<&str>) -> io::Result<ExitStatus> {
        let stdin = match stdin {
            Some(source) => {
                std::fs::write(self.temp_dir.join("stdin"), source)?;
                File::open(self.temp_dir.join("stdin"))?.into()
            }
            None => Stdio::null(),
        };
        let mut child = Command::new(&self.program)
            .args(arguments)
            .current_dir(&self.root)
            // The result must depend on the project only.
            .env("NODE_PATH", self.temp_dir.join(REPLACEMENTS_FOLDER))
            .stdin(stdin)
            .stdout(File::create(self.temp_dir.join("stdout"))?)
            .stderr(File::create(self.temp_dir.join("stderr"))?)
            // npm's executable may be a wrapper script, so a timeout must kill the whole group.
            .process_group(0)
            .spawn()?;
        let start = Instant::now();
        while start.elapsed() < TIMEOUT {
            if let Some(status) = child.try_wait()? {
                return Ok(status);
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        kill_process_group(Pid::from_child(&child), Signal::KILL)?;
        child.wait()?;
        Err(io::Error::other(format!("timed out after {TIMEOUT:?}")))
    }

    /// Converts esbuild's byte-based column to a character-based column.
    fn to_char_position(&self, message: &EsbuildError, (line, column): (u32, u32)) -> (u32, u32) {
        let text = std::fs::read_to_string(self.root.join(&message.file)).unwrap_or_default();
        let found = text.split('\n').nth((line as usize).saturating_sub(1));
        let before = found.and_then(|text| text.get(..column as usize - 1));
        (
            line,
            before.map_or(column, |text: &str| {
                text.trim_start_matches('\u{feff}').chars().count() as u32 + 1
            }),
        )
    }

    fn run_error(&self, cause: impl std::fmt::Display) -> Vec<EsbuildError> {
        vec![EsbuildError {
            text: format!("{} failed: {cause}", self.program.display()),
            ..EsbuildError::default()
        }]
    }
}

impl Drop for Esbuild {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.temp_dir);
    }
}

/// Adds a source map to generated code, which hides its stack frames and its temporary path.
fn without_frames(code: &str) -> String {
    let map = comment("data:,", code.lines().map(|_| vec![[0; 3]]));
    format!("{code}{map}")
}

/// Whether esbuild can read the entry directly from its file. It cannot read pipes or UTF-16, and
/// would resolve a symlink's imports in the wrong folder.
fn can_esbuild_read_file(entry: &Entry<'_>) -> bool {
    let is_source = ModuleFile::ENTRIES.contains(&extension(entry.file));
    let is_file = entry.file.symlink_metadata().is_ok_and(|m| m.is_file());
    let is_utf8 = || std::fs::read_to_string(entry.file).is_ok_and(|text| !text.contains('\0'));
    let matches_source =
        || dgate_model::config::text::read(entry.file).is_ok_and(|text| text == entry.source);
    is_source && is_file && is_utf8() && matches_source()
}

/// Reads the errors in esbuild's output. Each has a line with `[ERROR]`, an empty line, and then
/// its position if it has one.
fn parse_errors(stderr: &str) -> Vec<EsbuildError> {
    let lines: Vec<_> = stderr.lines().collect();
    let parse_position = |line: &&str| {
        let line = line.strip_prefix("    ")?.strip_suffix(':')?;
        let mut parts = line.rsplitn(3, ':');
        let column: u32 = parts.next()?.parse().ok()?;
        let line: u32 = parts.next()?.parse().ok()?;
        Some((parts.next()?.to_owned(), (line, column.checked_add(1)?)))
    };
    let message = |(at, line): (usize, &&str)| {
        let (_, text) = line.split_once(" [ERROR] ")?;
        // Indented lines quote the source.
        if line.starts_with(' ') {
            return None;
        }
        let (file, position) = lines.get(at + 2).and_then(parse_position).unzip();
        Some(EsbuildError {
            text: text.to_owned(),
            file: file.unwrap_or_default(),
            position,
        })
    };
    lines.iter().enumerate().filter_map(message).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_symlinks_to_pnpm_shim() {
        let project = tempfile::tempdir().unwrap();
        let root = project.path().canonicalize().unwrap();
        let wrangler = root.join("node_modules/.pnpm/wrangler@4/node_modules/wrangler");
        let script = wrangler.join("node_modules/.bin/esbuild");
        std::fs::create_dir_all(script.parent().unwrap()).unwrap();
        std::fs::write(&script, "").unwrap();
        std::os::unix::fs::symlink(wrangler, root.join("node_modules/wrangler")).unwrap();
        assert_eq!(find(&root), Some(script));
    }

    #[test]
    fn reads_errors_with_and_without_a_position() {
        let stderr = "✘ [ERROR] Could not resolve \"fs\"\n\n    a b/c:d.ts:2:0:\n      2 │ \" [ERROR] \"\n\n\
            ✘ [ERROR] Invalid target\n\n2 errors\n";
        let found = parse_errors(stderr);
        assert_eq!(found.len(), 2);
        assert_eq!(found[0].node_module(), Some("fs"));
        assert_eq!(found[0].file, "a b/c:d.ts");
        assert_eq!(found[0].position, Some((2, 1)));
        assert_eq!(
            (&*found[1].text, found[1].position),
            ("Invalid target", None)
        );
    }
}
