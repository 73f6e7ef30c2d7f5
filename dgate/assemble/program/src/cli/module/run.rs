//! `dgate module run`: sends one request through a module, without a listener.

use super::consumer::AuthenticateAs;
use super::declaration::{self, Declaration, Origin, Overrides};
use super::ignore_broken_pipe;
use super::project::{self, Projects};
use super::secrets::{self, Secrets};
use super::show::{SourceFiles, report};
use super::sources::{apply, build_with_bundle};
use super::store::CommandStore;
use crate::cli::print_error;
use crate::start::{Builder, Isolation, demo};
use bytes::Bytes;
use dgate_cli::INVALID;
use dgate_cli::bundler::{self, ModuleFilesError, NOT_BUNDLED};
use dgate_core::{Body, HookLayer, Request, Response};
use dgate_gateway::Gateway;
use dgate_js::{Engine, HostEnvironment, LogRecord, MemorySecrets, MemoryState};
use dgate_model::StartError;
use dgate_model::config::{Format, parse, text};
use dgate_model::resource::Key;
use http::{HeaderName, HeaderValue, Method, Uri, Version, header};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use tower_service::Service;

const CONFIG_HINT: &str = "the module runs as a plugin: pass its configuration with --config JSON or --config @FILE, or use --no-plugin";

/// Arguments of `dgate module run`.
#[derive(clap::Args)]
pub(in crate::cli) struct Run {
    /// The module (.ts or .js), or the name under which a bundle declares it
    #[arg(value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    file: PathBuf,
    /// Optional method, followed by the path and query string
    #[arg(short, long, value_name = "METHOD PATH", default_value = "GET /", value_parser = parse_request_line)]
    request: (Method, Uri),
    /// Request header, which may be `Host`; repeatable
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE", value_parser = parse_header)]
    headers: Vec<(HeaderName, HeaderValue)>,
    /// Request body, or @FILE to read it from a file
    #[arg(short, long, value_name = "TEXT|@FILE", allow_hyphen_values = true)]
    body: Option<String>,
    /// Upstream for requests that the module does not handle, instead of the echo server
    #[arg(short, long, value_name = "URL", value_hint = clap::ValueHint::Url)]
    upstream: Option<String>,
    /// Path pattern of the route, such as /users/{id}
    #[arg(short, long, value_name = "PATTERN", default_value = "/**")]
    path: String,
    /// Run the module as the plugin module/NAME, which calls `authenticate` and sets `ctx.config`.
    /// This is the default if it exports `authenticate` or `configSchema`, or only plugin hooks
    #[arg(long, conflicts_with = "scheduled")]
    plugin: bool,
    /// Run the module as an entry of a route's `modules`, regardless of its exports
    #[arg(long, conflicts_with_all = ["plugin", "config"])]
    no_plugin: bool,
    /// The plugin's configuration as JSON or YAML, or @FILE to read it from a file; implies
    /// --plugin
    #[arg(long, value_name = "JSON|@FILE", conflicts_with = "scheduled", value_parser = parse_config)]
    config: Option<Value>,
    /// Authenticate the request as this consumer, as `key-auth` would: a name, or JSON with `name`,
    /// `groups` and `metadata`
    #[arg(long, value_name = "NAME|JSON", conflicts_with = "scheduled", value_parser = AuthenticateAs::parse)]
    consumer: Option<AuthenticateAs>,
    /// Host or host:port that `fetch` and sockets can reach, as in permissions.net; repeatable. By
    /// default, every public address
    #[arg(long = "permit-net", value_name = "HOST")]
    permit_net: Vec<String>,
    #[command(flatten)]
    project: project::Options,
    #[command(flatten)]
    declaration: declaration::Options,
    /// Run the function `scheduled` once, instead of sending a request
    #[arg(long, conflicts_with_all = ["request", "headers", "body", "upstream", "path"])]
    scheduled: bool,
    #[command(flatten)]
    secrets: secrets::Options,
}

/// Parses `METHOD PATH` or `PATH`.
fn parse_request_line(text: &str) -> Result<(Method, Uri), String> {
    let (method, path) = match text.trim().split_once(char::is_whitespace) {
        Some((method, path)) => (method, path.trim()),
        None => ("GET", text.trim()),
    };
    let method = method
        .parse()
        .map_err(|_| format!("invalid method `{method}`: write `GET /path`"))?;
    if !path.starts_with('/') {
        return Err(format!("invalid path `{path}`: it must start with `/`"));
    }
    let uri = path.parse().map_err(|e| format!("`{path}`: {e}"))?;
    Ok((method, uri))
}

/// Parses `Name: value`.
fn parse_header(text: &str) -> Result<(HeaderName, HeaderValue), String> {
    let (name, value) = text.split_once(':').ok_or("expected `Name: value`")?;
    let name = name.trim().parse().map_err(|e| format!("{e}"))?;
    let value = HeaderValue::from_bytes(value.trim().as_bytes()).map_err(|e| format!("{e}"))?;
    Ok((name, value))
}

fn parse_config(argument: &str) -> Result<Value, String> {
    let text = match argument.strip_prefix('@') {
        Some(file) => text::read(Path::new(file)).map_err(|error| format!("{file}: {error}"))?,
        None => argument.to_owned(),
    };
    match parse(&text, Format::Yaml).map(|node| node.to_json()) {
        Ok(config) if config.is_object() => Ok(config),
        _ => Err("expected an object in JSON or YAML, such as '{\"limit\": 5}'".to_owned()),
    }
}

/// Prints the log output of modules, and stores their errors.
struct LogPrinter {
    source_files: SourceFiles,
    failed: Mutex<Vec<String>>,
}

impl HostEnvironment for LogPrinter {
    fn log(&self, record: LogRecord) {
        let message = self.source_files.with_paths(&record.message);
        eprintln!("{:5} {}: {message}", record.level, record.module);
        if !record.failure {
            return;
        }
        if let Some((position, lines)) = self.source_files.locate(&record.message) {
            eprintln!("{position}\n{lines}");
        }
        let first = record.message.lines().next().unwrap_or_default();
        self.failed
            .lock()
            .push(format!("module `{}`: {first}", record.module));
    }
}

impl Run {
    pub(super) async fn run(mut self) -> Result<ExitCode, String> {
        let text = self.body.take().unwrap_or_default();
        let body = match text.strip_prefix('@') {
            None => text.into_bytes(),
            Some(file) => std::fs::read(file).map_err(|error| format!("{file}: {error}"))?,
        };
        let secrets = self.secrets.read()?;
        self.project
            .check_applies_to(std::slice::from_ref(&self.file))?;
        let projects = Projects::new(self.project.clone());
        let declaration = match self.declaration.load(&self.file, &projects) {
            Ok(declaration) => declaration,
            Err(ModuleFilesError::Project(errors)) => return Ok(self.reject(&errors)),
            Err(ModuleFilesError::Bundle(problems)) => {
                eprintln!("{}", bundler::lines(&problems).join("\n"));
                print_error(NOT_BUNDLED, None);
                return Ok(ExitCode::from(INVALID));
            }
            Err(ModuleFilesError::Load(error)) => return Err(error.to_string()),
        };
        let key = &declaration.key;
        let printer = Arc::new(LogPrinter {
            source_files: declaration.source_files.for_module(&key.name),
            failed: Mutex::default(),
        });
        let mut gateway = match self.gateway(&declaration, printer.clone(), secrets).await {
            Ok(gateway) => gateway,
            Err(error @ StartError::Config(_)) => {
                eprintln!("{}", report(&error));
                let needs_config = self.plugin && self.config.is_none();
                print_error(
                    &format!("{} cannot run", self.file.display()),
                    needs_config.then_some(CONFIG_HINT),
                );
                return Ok(ExitCode::from(INVALID));
            }
            Err(error) => return Err(error.to_string()),
        };
        let run_error = if self.scheduled {
            run_scheduled(&gateway, key, declaration.cron()).await.err()
        } else {
            let Ok(response) = gateway.call(self.request(body.into())).await;
            let body_error = ignore_broken_pipe(print(response).await)?;
            wait_for_completion_hook(&gateway, key).await;
            body_error
        };
        report_messages(&gateway).await?;
        let failures = std::mem::take(&mut *printer.failed.lock());
        match failures.into_iter().next().or(run_error) {
            Some(cause) => Err(cause),
            None => Ok(ExitCode::SUCCESS),
        }
    }

    fn reject(&self, errors: &str) -> ExitCode {
        eprintln!("{errors}");
        print_error(&format!("{} cannot run", self.file.display()), None);
        ExitCode::from(INVALID)
    }

    /// Builds the gateway, and sets `plugin` if the module's exports imply it.
    async fn gateway(
        &mut self,
        declaration: &Declaration,
        printer: Arc<LogPrinter>,
        secrets: Secrets,
    ) -> Result<Gateway, StartError> {
        let upstream = match &self.upstream {
            Some(url) => url.clone(),
            None => {
                let address = demo::echo()
                    .await
                    .map_err(StartError::io("echo upstream"))?;
                format!("http://{address}")
            }
        };
        let Declaration { key, files, .. } = declaration;
        let mut bundle = declaration.bundle(Overrides {
            upstream: &upstream,
            env: self.project.variables(),
            secrets: secrets.clone(),
            permit_net: &self.permit_net,
        });
        let mut builder = Builder::default();
        builder.is_temporary = true;
        // The module can use collections that nothing declares.
        let documents = CommandStore::new(Arc::new(MemoryState::default()));
        if declaration.origin == Origin::Bundle {
            // The gateway's own stores contain the declared secrets, documents and queues.
            builder.isolation = Some(Isolation {
                environment: printer,
                filter: Arc::new(|_: &str, _: u16| true),
            });
        } else {
            let store = MemorySecrets::default();
            for (name, value) in &secrets {
                store.set("default", name, value.clone());
            }
            let engine = Engine::with_host_environment(
                printer,
                Some(documents.clone()),
                Some(Arc::new(store)),
            );
            builder = builder.engine(engine);
        }
        if let Some(consumer) = self.consumer.take() {
            builder = builder.layer(HookLayer::new(consumer));
        }
        let gateway = build_with_bundle(builder, &bundle, files)?;
        documents.connect(&gateway);
        // The route comes second, because the exports are known only after the module has loaded.
        if !self.scheduled {
            let is_worker = declaration.origin == Origin::Worker;
            let module = gateway.control().snapshot().load().module(key);
            let has_mode = self.plugin || self.no_plugin || self.config.is_some();
            if let Some(module) = module.filter(|_| !has_mode && !is_worker) {
                self.plugin = module.is_unambiguous_plugin();
            }
            bundle["routes"] = json!([self.route(key)]);
            apply(&gateway, &bundle, files)?;
        }
        let snapshot = gateway.control().snapshot().load();
        for warning in snapshot.warnings() {
            eprintln!("warning: {}: {}", warning.key, warning.detail);
        }
        Ok(gateway)
    }

    fn route(&self, key: &Key) -> Value {
        let name = &key.name;
        let mut route = json!({"namespace": key.namespace, "name": name, "paths": [self.path], "service": "upstream"});
        if self.plugin || self.config.is_some() {
            route["plugins"] = json!([{"name": format!("module/{name}"), "config": self.config}]);
        } else {
            route["modules"] = json!([name]);
        }
        route
    }

    fn request(self, body: Bytes) -> Request {
        let mut request = Request::new(Body::from(body));
        (*request.method_mut(), *request.uri_mut()) = self.request;
        for (name, value) in self.headers {
            request.headers_mut().append(name, value);
        }
        let host = request.headers_mut().entry(header::HOST);
        host.or_insert(HeaderValue::from_static("localhost"));
        let peer = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        request
            .extensions_mut()
            .insert(axum::extract::ConnectInfo(peer));
        request
    }
}

/// Lets `requestComplete` finish, so that its output and its failure are reported.
async fn wait_for_completion_hook(gateway: &Gateway, key: &Key) {
    let module = gateway.control().snapshot().load().module(key);
    let has_hook = module.is_some_and(|module| module.exports_request_complete());
    if has_hook {
        wait_for_background_work(gateway).await;
    }
}

async fn wait_for_background_work(gateway: &Gateway) {
    while gateway.control().has_background_work() {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

/// Tells how many messages the queues contain, because the command delivers none.
async fn report_messages(gateway: &Gateway) -> Result<(), String> {
    let queues = || {
        let statuses = gateway.control().queue_statuses(|_| true);
        statuses.map_err(|error| error.to_string())
    };
    if queues()?.is_empty() {
        return Ok(());
    }
    // Modules often send in `waitUntil`.
    wait_for_background_work(gateway).await;
    for queue in queues()? {
        let count = queue.backlog.ready + queue.backlog.delayed;
        let noun = if count == 1 { "message" } else { "messages" };
        if count > 0 {
            eprintln!(
                "dgate: queue `{}`: {count} {noun} discarded, because this command runs no consumers\n\
                 hint: `dgate module test` and `dgate dev` deliver messages",
                queue.key.name
            );
        }
    }
    Ok(())
}

async fn run_scheduled(gateway: &Gateway, key: &Key, cron: String) -> Result<(), String> {
    let name = &key.name;
    let job = gateway.control().snapshot().load().job(key);
    let job = job.ok_or_else(|| format!("module `{name}` does not exist"))?;
    let now = time::OffsetDateTime::now_utc().unix_timestamp() * 1000;
    let run = tokio::task::spawn_blocking(move || job.module.run_scheduled(&cron, now));
    let result = run.await.map_err(|error| error.to_string())?;
    result.map_err(|error| error.to_string())
}

/// Streams a response to stdout. Returns an error message if the body is incomplete.
async fn print(response: Response) -> std::io::Result<Option<String>> {
    let (head, mut body) = response.into_parts();
    let mut out = std::io::stdout().lock();
    let reason = head.status.canonical_reason().unwrap_or_default();
    let status = format!("{:?} {} {reason}", Version::HTTP_11, head.status.as_str());
    writeln!(out, "{}", status.trim_end())?;
    for (name, value) in &head.headers {
        write!(out, "{name}: ")?;
        out.write_all(value.as_bytes())?;
        writeln!(out)?;
    }
    writeln!(out)?;
    let mut last = None;
    while let Some(frame) = body.frame().await {
        match frame {
            Ok(frame) => {
                if let Ok(data) = frame.into_data() {
                    out.write_all(&data)?;
                    out.flush()?;
                    last = data.last().copied().or(last);
                }
            }
            Err(error) => return Ok(Some(format!("the response body is incomplete: {error}"))),
        }
    }
    if out.is_terminal() && last.is_some_and(|last| last != b'\n') {
        // The following output starts on a new line.
        writeln!(out)?;
    }
    out.flush()?;
    Ok(None)
}
