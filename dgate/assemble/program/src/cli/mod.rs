//! Parses the `dgate` command line and dispatches its subcommands. Data goes to stdout, and
//! everything else to stderr.

mod check;
#[cfg(feature = "js")]
mod dev;
mod help;
#[cfg(feature = "js")]
mod module;
#[cfg(feature = "js")]
mod project;
#[cfg(feature = "cluster")]
mod recover;
mod reload;
mod replace;
mod schema;
mod serve;
#[cfg(feature = "sled")]
mod storage;
mod tips;
#[cfg(feature = "js")]
mod watch;

use crate::start::warnings::bundling_hint;
use crate::start::{Builder, run_on_detached_thread};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, ValueHint};
use dgate_cli::{ConfigFile, Program, commands as client, healthcheck, print_error, usage_error};
use dgate_model::StartError;
use dgate_model::config::{self, ConfigError, Environment, LogFormat, Preview};
use dgate_model::input::DiagnosticKind;
use dgate_server::acceptor::bind_error::is_privileged_port;
use dgate_telemetry::logging;
use serde_json::json;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub use dgate_cli::INVALID;

/// A function-native API gateway.
///
/// Without a configuration, `dgate serve` runs the proxy on 127.0.0.1:8080 and the Admin API on
/// 127.0.0.1:9080. `dgate serve --demo` adds example routes.
///
/// If a request fails, `dgate explain URL` shows where it goes, and `dgate logs` shows the cause.
#[derive(Parser)]
#[command(name = "dgate", version, max_term_width = 100)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the gateway
    ///
    /// To serve an application over HTTPS: dgate serve --domain app.example.com --upstream
    /// 127.0.0.1:3000
    ///
    /// This creates a route named app. `dgate get plugin oidc` shows how to add a login to it.
    ///
    /// The configuration file is the first of: --config, $DGATE_CONFIG,
    /// ./dgate.{yaml,yml,json,toml}, /etc/dgate/dgate.yaml. Variables such as
    /// DGATE_PROXY__LISTEN=0.0.0.0:80 override its fields.
    ///
    /// SIGHUP hot reloads the file. SIGTERM starts a graceful shutdown, which waits for in-flight
    /// requests (proxy.shutdown_timeout).
    Serve(Serve),
    /// Reload a running gateway's configuration file and wait for the result
    ///
    /// It has the same effect as SIGHUP. The exit code is 78 if the gateway rejects the file.
    Reload(reload::Reload),
    /// Check configuration files, bundles and modules without a running gateway
    ///
    /// Prints every error as `file:line:column: message`. The exit code is 78 if there are errors,
    /// and otherwise 0.
    Check(check::Check),
    /// Show who can reach each route and stream, and find authentication bypasses
    ///
    /// Without arguments, this audits the running gateway. To audit files offline: dgate access
    /// dgate.yaml --exit-code
    Access(client::Access),
    /// Convert an nginx, Kong, OpenAPI, or DGate 1 or 2 configuration
    ///
    /// Given a file, this prints a configuration: dgate import nginx.conf > dgate.yaml. Given the
    /// URL of a running DGate 1 or 2, it prints a bundle for `dgate apply`, using only GET
    /// requests. Anything not converted is listed on stderr, starting with access restrictions.
    Import(dgate_import::Import),
    /// Print the JSON Schema for bundles or the configuration file, for editors
    ///
    /// For example: dgate schema > bundle.schema.json. Then start your YAML file with the comment
    /// `# yaml-language-server: $schema=bundle.schema.json`.
    Schema(schema::Schema),
    /// Create, build, run and test modules
    #[cfg(feature = "js")]
    Module {
        #[command(subcommand)]
        command: module::Module,
    },
    /// Serve a folder of bundles or modules with hot reload
    ///
    /// Serves the folder's bundles as `dgate apply -f DIR` deploys them, together with its
    /// dgate.yaml (or .yml, .json, .toml). Without these, each *.ts, *.js, *.tsx and *.jsx file is a
    /// module, except tests and *.d.ts, and every module with a requestHandler or fetch gets the
    /// route /<module>/**. Modules that import other files or npm packages are bundled with esbuild.
    ///
    /// In a folder with wrangler.toml (or .json, .jsonc) and no dgate.yaml, it serves that
    /// Cloudflare Worker at /.
    ///
    /// A module sees the whole path, so a Hono application in app.ts needs basePath("/app").
    ///
    /// If an edit contains an error, the previous version keeps serving. Module errors are included
    /// in responses.
    #[cfg(feature = "js")]
    Dev(dev::Dev),
    #[command(flatten)]
    Client(Box<client::Command>),
    /// Manage a gateway's storage
    #[cfg(feature = "sled")]
    Storage {
        #[command(subcommand)]
        command: storage::Storage,
    },
    /// Check that a running gateway is ready; exit code 0 or 1
    ///
    /// Use this for container probes. To see what is wrong, use `dgate status`.
    ///
    /// Without --admin, this connects to admin.status_listen or admin.listen from the configuration
    /// that `dgate serve` would use.
    Healthcheck(healthcheck::Healthcheck),
    /// Print a shell completion script
    ///
    /// For example: dgate completions bash > /etc/bash_completion.d/dgate
    Completions {
        /// Shell to generate completions for
        shell: clap_complete::Shell,
    },
    /// Write the manual pages to a folder: dgate.1, and one for each command
    Man {
        /// Output folder, which must exist
        #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
        dir: PathBuf,
    },
}

/// Arguments of `dgate serve`.
#[derive(clap::Args)]
struct Serve {
    #[command(flatten)]
    file: ConfigFile,
    /// Add example routes and modules in the namespace `demo`, and an echo upstream in this
    /// process; nothing is stored
    #[arg(long)]
    demo: bool,
    /// Serve this hostname over HTTPS on port 443, and redirect port 80 to it. This obtains a Let's
    /// Encrypt certificate and accepts their terms. Use NAME:PORT for another port. Can be repeated
    ///
    /// Names such as localhost, app.localhost and app.test get a local certificate, which
    /// `dgate certificate show NAME` prints. The domain, its service and its route are stored with
    /// the name app.
    #[arg(
        long,
        value_name = "NAME",
        requires = "upstream",
        conflicts_with = "demo",
        value_delimiter = ','
    )]
    domain: Vec<String>,
    /// Application to proxy --domain requests to: a URL, HOST:PORT, or a port on this machine
    #[arg(long, value_name = "URL", requires = "domain", conflicts_with = "demo")]
    upstream: Option<String>,
    /// Reject the requests for a new --domain site with 403 until `dgate restore` replaces it. A
    /// stored site is not affected
    #[arg(long, requires = "domain")]
    await_restore: bool,
}

impl Builder {
    /// Parses the process's arguments and runs the command, as the `dgate` binary does. All
    /// commands can use this builder's plugins, and `serve` and `dev` also use its routes and
    /// layers.
    ///
    /// ```no_run
    /// # use dgate_program as dgate;
    /// #[tokio::main]
    /// async fn main() -> std::process::ExitCode {
    ///     dgate::DGate::builder().cli().await
    /// }
    /// ```
    pub async fn cli(self) -> ExitCode {
        // Commands block, and some have a runtime of their own.
        let code = run_on_detached_thread("dgate-cli", move || run_with(self)).await;
        code.unwrap_or_else(|error| report_start_error(&error))
    }
}

/// Runs the command-line interface, like [`Builder::cli`] with the default builder. Must be called
/// outside an async runtime.
pub fn run() -> ExitCode {
    run_with(Builder::default())
}

/// The callbacks that the client commands in `dgate-cli` need from this crate.
const PROGRAM: Program = Program {
    built_in_plugins: crate::built_in_plugins,
    #[cfg(feature = "cluster")]
    recover: recover::run,
};

fn run_with(builder: Builder) -> ExitCode {
    if let Some(code) = client::legacy_cli::run() {
        return code;
    }
    let arguments = help::with_groups(Cli::command()).try_get_matches();
    let arguments = arguments
        .unwrap_or_else(|error| usage_error::exit(&tips::with_tip(error, &Cli::command())));
    let cli = Cli::from_arg_matches(&arguments).unwrap_or_else(|error| error.exit());
    match cli.command {
        Command::Serve(Serve {
            file,
            demo,
            domain,
            upstream,
            await_restore,
        }) => {
            let has_routes = demo || upstream.is_some();
            let mut builder = match upstream {
                Some(upstream) => builder.site(domain, upstream).await_restore(await_restore),
                None => builder,
            };
            builder.stores_by_default = cfg!(feature = "sled");
            let settings = Preview::new(file.config.as_deref(), Environment::from_env());
            let format = settings.log_format();
            for warning in settings.misspelt_variables() {
                warn(format, &warning);
            }
            let config_path = config::find(
                file.config.as_deref(),
                &Environment::from_env(),
                Path::new(""),
            );
            if config_path.is_none()
                && let Some(legacy_warning) = config::legacy_file_warning()
            {
                let has_resources_or_storage = ["/resources", "/storage"]
                    .iter()
                    .any(|at| settings.get(at).is_some());
                if !(has_routes || has_resources_or_storage || Path::new(".dgate").exists()) {
                    return report_wrong_file_type(format, &legacy_warning);
                }
                warn(format, &legacy_warning);
            }
            drop(settings);
            let served = tokio::runtime::Builder::new_current_thread()
                .build()
                .map_err(StartError::io("failed to start the async runtime"))
                .and_then(|runtime| runtime.block_on(serve::serve(builder, file.config, demo)));
            served.map_or_else(
                |error| report_start_error_as(format, &error),
                |()| ExitCode::SUCCESS,
            )
        }
        Command::Reload(reload) => reload.run(),
        Command::Schema(schema) => schema.run(&builder),
        Command::Check(check) => check.run(&builder),
        Command::Access(access) => {
            access.run(|files, overlays| check::audit_access(&builder, files, overlays))
        }
        Command::Import(import) => import.run(|file, text| check::in_memory(&builder, file, text)),
        #[cfg(feature = "js")]
        Command::Module { command } => command.run(&builder),
        #[cfg(feature = "js")]
        Command::Dev(dev) => dev.run(builder.for_dev()),
        Command::Client(command) => command.run(&PROGRAM, &arguments),
        #[cfg(feature = "sled")]
        Command::Storage { command } => command.run(),
        Command::Healthcheck(healthcheck) => {
            healthcheck.run(arguments.subcommand_matches("healthcheck"))
        }
        Command::Completions { shell } => {
            // Written to a buffer first, because `generate` panics if it cannot write.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "dgate", &mut script);
            client::print(&String::from_utf8_lossy(&script))
        }
        Command::Man { dir } => match clap_mangen::generate_to(Cli::command(), &dir) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                print_error(&format!("{}: {error}", dir.display()), None);
                ExitCode::FAILURE
            }
        },
    }
}

/// Reports a startup error. Returns exit code 78 for an invalid configuration, and 1 for other
/// errors.
fn report_start_error(error: &StartError) -> ExitCode {
    report_start_error_as(LogFormat::Text, error)
}

/// Like [`report_start_error`], but uses the given log format.
fn report_start_error_as(format: LogFormat, error: &StartError) -> ExitCode {
    match error {
        StartError::Config(ConfigError::Invalid { problems, .. })
            if problems
                .iter()
                .any(|p| p.diagnostic.kind == DiagnosticKind::WrongFileType) =>
        {
            report_wrong_file_type(format, &error.to_string())
        }
        StartError::Config(config) => {
            let hint = match config {
                ConfigError::Read { source, .. }
                    if source.kind() == ErrorKind::PermissionDenied =>
                {
                    "grant the gateway's user read access to the file and its folder; in a container, that is user 10001 unless --user names another, so run `chown 10001 FILE` on the host"
                }
                ConfigError::Read { source, .. } if source.kind() == ErrorKind::IsADirectory => {
                    "`dgate serve` reads one configuration file: for a folder of bundles, start the gateway and run `dgate apply -f DIR`, or try it with `dgate dev DIR`"
                }
                ConfigError::Read { .. } => {
                    "--config or DGATE_CONFIG selects the file; without them, the defaults apply"
                }
                ConfigError::Invalid { problems, .. }
                    if problems.iter().any(|p| p.variable.is_some()) =>
                {
                    "environment variables override the file: correct or unset them; `dgate check` ignores them"
                }
                _ => bundling_hint(error)
                    .unwrap_or("`dgate check FILE` checks it without starting anything"),
            };
            let what = "the configuration is invalid, nothing was started";
            if is_structured(format) {
                logging::fatal(format, &format!("{what}: {config}"), Some(hint));
            } else {
                eprintln!("{config}");
                print_error(what, Some(hint));
            }
            ExitCode::from(INVALID)
        }
        other => {
            let hint = match other {
                StartError::Io { source, .. } if source.kind() == ErrorKind::AddrInUse => Some(
                    "another process uses the address: stop it, or set another one in proxy.listen, proxy.tls.listen, proxy.streams.listen or admin.listen (DGATE_PROXY__LISTEN, DGATE_PROXY__TLS__LISTEN, DGATE_PROXY__STREAMS__LISTEN, DGATE_ADMIN__LISTEN)",
                ),
                StartError::Io { source, .. } if is_privileged_port(source) => Some(
                    "ports below 1024 need a privilege: `sudo setcap cap_net_bind_service=+ep $(which dgate)` grants it; for a trial, choose a higher port, as in --domain localhost:8443. \
                         In a container, add `--sysctl net.ipv4.ip_unprivileged_port_start=0` to `docker run` (`sysctls` in a compose file; with the network of the host, set it there), \
                         or listen on high ports and publish them: `--env DGATE_PROXY__TLS__LISTEN=0.0.0.0:8443 --publish 443:8443 --publish 80:8080`",
                ),
                _ => None,
            };
            if is_structured(format) {
                logging::fatal(format, &other.to_string(), hint);
            } else {
                print_error(&other.to_string(), hint);
            }
            ExitCode::FAILURE
        }
    }
}

/// Reports that the configuration file is actually a bundle or a DGate 1 or 2 file. No hint is
/// added, because `message` already includes one.
fn report_wrong_file_type(format: LogFormat, message: &str) -> ExitCode {
    if is_structured(format) {
        logging::fatal(format, message, None);
    } else {
        print_error(message, None);
    }
    ExitCode::from(INVALID)
}

fn is_structured(format: LogFormat) -> bool {
    matches!(format, LogFormat::Json | LogFormat::Ecs)
}

/// Writes a warning in the log's format before logging is initialized, because the warning may
/// explain a startup failure.
fn warn(format: LogFormat, message: &str) {
    let now = OffsetDateTime::now_utc()
        .format(&Rfc3339)
        .unwrap_or_default();
    let record = match format {
        LogFormat::Json => {
            json!({"timestamp": now, "level": "WARN", "severity": "WARNING", "message": message, "target": "dgate"})
                .to_string()
        }
        LogFormat::Ecs => json!({
            "@timestamp": now, "log": {"level": "warn", "logger": "dgate"}, "message": message,
            "ecs": {"version": "8.11.0"}, "severity": "WARNING",
        }).to_string(),
        _ => format!("{now}  WARN dgate: {message}"),
    };
    // `eprintln!` would panic if the log is on a full disk.
    let _ = writeln!(std::io::stderr(), "{record}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definitions_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn help_lists_each_command_once() {
        let text = help::with_groups(Cli::command()).render_help().to_string();
        for command in Cli::command().get_subcommands() {
            let name = command.get_name();
            let lines = text.matches(&format!("\n  {name} ")).count();
            assert_eq!(lines, 1, "{name}: {text}");
        }
    }
}
