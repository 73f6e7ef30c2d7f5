//! [`Process`] runs the binary `dgate` in a separate directory, for tests that need a process:
//! signals, exit codes, memory and the log.
//!
//! The binary is `$DGATE_BIN`, or `dgate` beside the test executable. The latter is built if it
//! does not exist or is older than the sources. Tests run in parallel processes, so a file lock
//! ensures that only one of them builds.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Condvar, Mutex, OnceLock};
use std::time::{Duration, Instant, SystemTime};

use serde_json::Value;
use tempfile::TempDir;

use crate::client::Reply;
use crate::gateway::call_api;

/// How long a process may take to start, reload or exit on a busy machine.
pub const PROCESS_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a finished command.
#[derive(Debug)]
pub struct CommandOutput {
    /// The exit code, or `None` if a signal terminated the command.
    pub code: Option<i32>,
    /// The captured standard output.
    pub stdout: String,
    /// The captured standard error.
    pub stderr: String,
}

/// A temporary working directory, with the program and environment variables for commands that run
/// in it.
pub struct TestDir {
    dir: TempDir,
    program: Option<PathBuf>,
    variables: Vec<(String, String)>,
    has_test_limits: bool,
}

/// A running `dgate serve`. It is killed on drop.
pub struct Process {
    child: Child,
    dir: TestDir,
    log: Arc<Log>,
    proxy: SocketAddr,
    admin: SocketAddr,
}

#[derive(Default)]
struct Log {
    /// The lines read from stderr, and whether stderr has been closed.
    lines: Mutex<(Vec<String>, bool)>,
    updated: Condvar,
}

impl TestDir {
    /// Creates an empty directory.
    ///
    /// # Panics
    /// If there is no space for temporary files.
    pub fn new() -> Self {
        Self {
            dir: tempfile::tempdir().expect("a temporary directory"),
            variables: Vec::new(),
            program: None,
            has_test_limits: true,
        }
    }

    /// Adds a file.
    ///
    /// # Panics
    /// If that fails.
    pub fn file(self, name: &str, text: &str) -> Self {
        self.write(name, text);
        self
    }

    /// Writes a file, and creates its folder if necessary.
    ///
    /// # Panics
    /// If that fails.
    pub fn write(&self, name: &str, text: &str) {
        let path = self.dir.path().join(name);
        let folder = path.parent().expect("the path has a parent");
        fs::create_dir_all(folder).expect("the temporary directory is writable");
        fs::write(path, text).expect("the temporary directory is writable");
    }

    /// Runs another program instead of `dgate`.
    pub fn program(mut self, path: &str) -> Self {
        self.program = Some(path.into());
        self
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.variables.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Uses the production default for the CPU limit of modules, instead of the generous default
    /// for tests.
    pub fn production_limits(mut self) -> Self {
        self.has_test_limits = false;
        self
    }

    /// Selects another release's binary, or the current build for `None`.
    pub fn release(mut self, program: Option<PathBuf>) -> Self {
        self.program = program;
        self
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Runs `dgate` with these arguments and waits for it to exit.
    ///
    /// # Panics
    /// If it does not exit within three times [`PROCESS_TIMEOUT`].
    pub fn run(&self, args: &[&str]) -> CommandOutput {
        let mut child = self.spawn(args, Stdio::piped());
        let out = child.stdout.take();
        let err = child.stderr.take();
        let out = std::thread::spawn(move || read_lossy(out));
        let err = std::thread::spawn(move || read_lossy(err));
        let ended = wait_for_exit(&mut child, 3 * PROCESS_TIMEOUT);
        if ended.is_none() {
            let _ = child.kill();
            let _ = child.wait();
        }
        let stdout = out.join();
        let stderr = err.join();
        let output = CommandOutput {
            code: ended.and_then(|status| status.code()),
            stdout: stdout.unwrap_or_default(),
            stderr: stderr.unwrap_or_default(),
        };
        assert!(ended.is_some(), "dgate {args:?} did not exit: {output:?}");
        output
    }

    /// Runs `dgate serve` with additional arguments and waits until it listens. The log must be
    /// JSON, because the selected ports are read from it.
    ///
    /// # Panics
    /// With the output, if it does not start.
    pub fn serve(self, args: &[&str]) -> Process {
        let mut process = self.spawn_serve(args);
        process.proxy = process.logged_address("proxy listens");
        process.admin = process.logged_address("Admin API listens");
        process
    }

    /// Runs `dgate serve` with a configuration that uses these addresses, and waits until it
    /// accepts connections. For logs that do not contain the addresses.
    ///
    /// # Panics
    /// With the output, if it does not start.
    pub fn serve_on(self, proxy: SocketAddr, admin: SocketAddr) -> Process {
        let mut process = self.spawn_serve(&[]);
        process.proxy = proxy;
        process.admin = admin;
        let deadline = Instant::now() + PROCESS_TIMEOUT;
        for address in [proxy, admin] {
            while TcpStream::connect(address).is_err() {
                assert!(
                    Instant::now() < deadline && process.is_running(),
                    "the process is not listening on {address}: {}",
                    process.output()
                );
                std::thread::sleep(Duration::from_millis(5));
            }
        }
        process
    }

    /// Runs `dgate serve` without waiting, for example if it is not expected to start.
    pub fn spawn_serve(self, args: &[&str]) -> Process {
        let all: Vec<&str> = ["serve"].iter().chain(args).copied().collect();
        self.start(&all)
    }

    /// Like [`serve`](Self::serve), for `dgate dev` with its arguments and free ports.
    ///
    /// # Panics
    /// With the output, if it does not start.
    pub fn dev(self, args: &[&str]) -> Process {
        let ports = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"];
        let all = ["dev"].iter().chain(&ports).chain(args);
        let all: Vec<&str> = all.copied().collect();
        let mut process = self.start(&all);
        process.proxy = process.logged_address("proxy listens");
        process.admin = process.logged_address("Admin API listens");
        process
    }

    /// Runs any command without waiting.
    pub fn start(self, args: &[&str]) -> Process {
        let mut child = self.spawn(args, Stdio::null());
        let log = Arc::new(Log::default());
        let stderr = child.stderr.take().expect("stderr is piped");
        std::thread::spawn({
            let log = log.clone();
            move || log.follow(stderr)
        });
        Process {
            child,
            dir: self,
            log,
            proxy: SocketAddr::from(([0, 0, 0, 0], 0)),
            admin: SocketAddr::from(([0, 0, 0, 0], 0)),
        }
    }

    /// Spawns `dgate` with these arguments and a pipe for stderr. The caller must read the pipe and
    /// wait for the child.
    ///
    /// # Panics
    /// If it does not start.
    pub fn spawn(&self, args: &[&str], stdout: Stdio) -> Child {
        let mut command = match &self.program {
            Some(program) => Command::new(program),
            None => Command::new(binary()),
        };
        command.args(args).current_dir(self.path()).env_clear();
        if self.has_test_limits {
            command.env("DGATE_TEST_LIMITS", "1");
        }
        if args == ["serve"] && self.omits_storage() {
            command.env("DGATE_STORAGE", "none");
        }
        command.envs(self.variables.iter().map(|(n, v)| (n, v)));
        command
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(Stdio::piped());
        command.spawn().expect("the binary starts")
    }

    /// Whether `dgate.yaml` is the configuration, and the test says nothing about storage. Such a
    /// gateway runs in memory, which is faster. An empty `DGATE_STORAGE` selects the real default.
    fn omits_storage(&self) -> bool {
        let file = self.path().join("dgate.yaml");
        let is_about_storage = |(name, _): &(String, String)| {
            name.starts_with("DGATE_STORAGE") || name == "DGATE_CONFIG"
        };
        !self.variables.iter().any(is_about_storage)
            && file.is_file()
            && fs::read_to_string(file).is_ok_and(|text| !text.contains("storage"))
    }
}

impl Default for TestDir {
    fn default() -> Self {
        Self::new()
    }
}

impl Process {
    /// Runs `dgate serve` with this `dgate.yaml`. JSON is valid YAML. Adds free ports and the log
    /// format if the configuration does not set them.
    pub fn start(mut config: Value) -> Self {
        add_test_defaults(&mut config);
        TestDir::new()
            .file("dgate.yaml", &config.to_string())
            .serve(&[])
    }

    /// The id of the process.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the proxy listener's address.
    pub fn addr(&self) -> SocketAddr {
        self.proxy
    }

    /// The address of the Admin API.
    pub fn admin_addr(&self) -> SocketAddr {
        self.admin
    }

    /// Calls the Admin API. `path` is relative to `/api/v1/`.
    pub async fn call_api(&self, method: &str, path: &str, body: Option<Value>) -> Reply {
        call_api(self.admin, method, path, body).await
    }

    /// Returns the process's working directory.
    pub fn dir(&self) -> &TestDir {
        &self.dir
    }

    /// Replaces `dgate.yaml` and sends SIGHUP.
    pub fn reload(&self, mut config: Value) {
        add_test_defaults(&mut config);
        self.dir.write("dgate.yaml", &config.to_string());
        self.signal("HUP");
    }

    /// Sends a signal. The name has no SIG prefix.
    ///
    /// # Panics
    /// If the process has ended.
    pub fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let kill = Command::new("/bin/sh")
            .args(["-c", "kill -$0 $1", name, &pid])
            .status();
        assert!(
            kill.is_ok_and(|k| k.success()),
            "cannot send {name} to {pid}"
        );
    }

    /// Returns whether the process is still running.
    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Waits for the process to exit and returns the exit code.
    ///
    /// # Panics
    /// If the process is still running after `within`.
    pub fn wait(&mut self, within: Duration) -> Option<i32> {
        match wait_for_exit(&mut self.child, within) {
            Some(status) => status.code(),
            None => panic!("still running after {within:?}: {}", self.output()),
        }
    }

    /// Kills the process with SIGKILL and returns its directory, so that a test can restart it.
    ///
    /// # Panics
    /// If the process cannot be killed.
    pub fn kill(mut self) -> TestDir {
        self.child.kill().expect("it is a child of this process");
        self.child.wait().expect("it is a child of this process");
        std::mem::take(&mut self.dir)
    }

    /// The log so far.
    pub fn output(&self) -> String {
        self.log.locked().0.join("\n")
    }

    /// Waits for a line in the log that contains `what`.
    ///
    /// # Panics
    /// With the log, if there is none in time.
    pub fn wait_for_line(&self, what: &str) -> String {
        let deadline = Instant::now() + PROCESS_TIMEOUT;
        let mut lines = self.log.locked();
        loop {
            if let Some(line) = lines.0.iter().find(|line| line.contains(what)) {
                return line.clone();
            }
            let left = deadline.saturating_duration_since(Instant::now());
            assert!(
                !lines.1 && !left.is_zero(),
                "no line with {what:?} in:\n{}",
                lines.0.join("\n")
            );
            let waited = self.log.updated.wait_timeout(lines, left);
            lines = waited.expect("nothing panics while it holds the lock").0;
        }
    }

    /// A value in `/proc/<pid>/status` in KiB: `VmRSS`, `VmHWM`.
    ///
    /// # Panics
    /// If it does not exist.
    pub fn status_kib(&self, name: &str) -> u64 {
        let text = fs::read_to_string(format!("/proc/{}/status", self.child.id()));
        let text = text.expect("the process is running");
        let line = text.lines().find_map(|l| l.strip_prefix(name));
        let number = line.and_then(|l| l.split_whitespace().nth(1));
        number
            .and_then(|n| n.parse().ok())
            .expect("a number of KiB")
    }

    fn logged_address(&self, what: &str) -> SocketAddr {
        let line = self.wait_for_line(what);
        let json: Option<Value> = serde_json::from_str(&line).ok();
        let address = match &json {
            Some(json) => json["address"]
                .as_str()
                .or(json["dgate"]["address"].as_str()),
            // Without a configuration, the log is text.
            None => line.split("address=").nth(1),
        };
        let address = address.and_then(|a| a.trim().parse().ok());
        address.expect("the line names the address")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            self.log.print_problems(self.child.id());
        }
    }
}

impl Log {
    fn locked(&self) -> std::sync::MutexGuard<'_, (Vec<String>, bool)> {
        self.lines
            .lock()
            .expect("nothing panics while it holds the lock")
    }

    /// Prints the last warnings and errors, which often explain a failed test.
    fn print_problems(&self, process: u32) {
        const MAX_LINES: usize = 10;
        let Ok(log) = self.lines.lock() else {
            return;
        };
        let is_problem = |line: &&String| line.contains("WARN") || line.contains("ERROR");
        let problems: Vec<_> = log.0.iter().filter(is_problem).collect();
        for line in &problems[problems.len().saturating_sub(MAX_LINES)..] {
            eprintln!("process {process}: {line}");
        }
    }

    fn follow(&self, stderr: impl Read) {
        for line in BufReader::new(stderr).lines().map_while(Result::ok) {
            self.locked().0.push(line);
            self.updated.notify_all();
        }
        self.locked().1 = true;
        self.updated.notify_all();
    }
}

/// Adds free ports and a JSON log if `config` does not set them.
fn add_test_defaults(config: &mut Value) {
    config["version"] = 1.into();
    for (section, key, value) in [
        ("proxy", "listen", "127.0.0.1:0"),
        ("admin", "listen", "127.0.0.1:0"),
        ("log", "format", "json"),
    ] {
        if config[section][key].is_null() {
            config[section][key] = value.into();
        }
    }
}

fn read_lossy(pipe: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        let _ = pipe.read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn wait_for_exit(child: &mut Child, within: Duration) -> Option<ExitStatus> {
    let deadline = Instant::now() + within;
    loop {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status);
        }
        if Instant::now() >= deadline {
            return None;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// The path of the binary, which is built if necessary.
///
/// # Panics
/// If it cannot be built.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| {
        if let Some(given) = std::env::var_os("DGATE_BIN") {
            return given.into();
        }
        let test = std::env::current_exe().expect("this test is a file");
        // target/<profile>/build/<package>/<hash>/out/<test>
        let profile = test.ancestors().nth(5).expect("cargo has built this test");
        let binary = profile.join("dgate");
        let stamp = profile.join(".dgate-for-tests");
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        if !is_current(&binary, &stamp, &root) {
            let lock = File::create(profile.join(".dgate-for-tests.lock")).expect("a lock file");
            lock.lock().expect("the lock of the build");
            if !is_current(&binary, &stamp, &root) {
                build(&root, profile, &stamp);
            }
        }
        binary
    })
}

fn build(root: &Path, profile: &Path, stamp: &Path) {
    // Create the stamp first, so that a source file modified during the build is newer than it.
    let begun = File::create(stamp.with_extension("new")).expect("a stamp");
    drop(begun);
    let name = profile.file_name().and_then(|n| n.to_str());
    let name = name.filter(|n| *n != "debug").unwrap_or("dev");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let target = profile
        .parent()
        .expect("a profile is in a target directory");
    let built = Command::new(cargo)
        .current_dir(root)
        // As in `just binary`: with the features of the tests, no library is built again.
        .args(["build", "--quiet", "--workspace"])
        .args(["--bin", "dgate", "--example", "request_id"])
        .args(["--profile", name, "--target-dir"])
        .arg(target)
        .status();
    assert!(
        built.is_ok_and(|b| b.success()),
        "the binary `dgate` does not build"
    );
    fs::rename(stamp.with_extension("new"), stamp).expect("the stamp can be renamed");
}

/// Whether the binary is newer than all its sources.
fn is_current(binary: &Path, stamp: &Path, root: &Path) -> bool {
    if !binary.exists() {
        return false;
    }
    let Some(built) = modified_time(stamp) else {
        return false;
    };
    let mut left: VecDeque<PathBuf> = ["dgate", "dgate-macros", "plugins", "Cargo.lock"]
        .iter()
        .map(|name| root.join(name))
        .collect();
    while let Some(path) = left.pop_front() {
        if path.is_dir() {
            let inside = fs::read_dir(&path).into_iter().flatten().flatten();
            left.extend(inside.map(|entry| entry.path()));
        } else if modified_time(&path).is_some_and(|at| at > built) {
            return false;
        }
    }
    true
}

fn modified_time(path: &Path) -> Option<SystemTime> {
    path.metadata().ok()?.modified().ok()
}

/// A port that is reserved against other tests. A gateway can still listen on it because of
/// `SO_REUSEADDR`.
pub struct ReservedPort(tokio::net::TcpSocket);

impl ReservedPort {
    /// Reserves a free port.
    ///
    /// # Panics
    /// If there is none.
    pub fn any() -> Self {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).expect("an option of TCP");
        socket
            .bind(([127, 0, 0, 1], 0).into())
            .expect("a free port");
        Self(socket)
    }

    /// The address on the loopback interface.
    pub fn addr(&self) -> SocketAddr {
        self.0.local_addr().expect("the socket is bound")
    }
}
