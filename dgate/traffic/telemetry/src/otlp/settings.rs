//! Resolves exporter settings from the `telemetry` configuration section and its referenced files,
//! falling back to `OTEL_*` environment variables.

use super::transport::Collector;
use super::variables::Variables;
use dgate_core::Target;
use dgate_core::internal::timeline::Sampling;
use dgate_core::upstream::TlsConfig;
use dgate_model::config::{
    Compression, Config, ConfigError, Environment, OtlpConfig, OtlpProtocol, Signal,
    TelemetryConfig, text,
};
use http::{HeaderMap, Uri};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

/// All signals, ordered by discriminant.
pub(super) const SIGNALS: [Signal; 3] = [Signal::Traces, Signal::Metrics, Signal::Logs];

const DEFAULT_SAMPLE_RATIO: f64 = 0.01;
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_METRICS_INTERVAL: Duration = Duration::from_secs(60);
/// How long spans and log records are batched before export.
const DEFAULT_BATCH_DELAY: Duration = Duration::from_secs(1);

/// The resolved exporter settings for all signals.
#[derive(PartialEq)]
pub struct Settings {
    /// Per-signal settings. `None` if the signal is disabled.
    exports: [Option<Export>; SIGNALS.len()],
    pub(super) sampling: Sampling,
    pub(super) resource: BTreeMap<String, String>,
    pub(super) warnings: BTreeSet<String>,
}

/// The settings of one signal.
#[derive(PartialEq)]
pub(super) struct Export {
    pub(super) collector: Collector,
    pub(super) interval: Duration,
}

impl Settings {
    /// Resolves the settings. `source` names the configuration file in errors. Returns `None` if
    /// the section is absent or `OTEL_SDK_DISABLED` is true.
    pub fn read(
        config: &Config,
        base: &Path,
        source: Option<&Path>,
        env: &Environment,
    ) -> Result<Option<Self>, ConfigError> {
        let Some(config) = &config.telemetry else {
            return Ok(None);
        };
        let otlp = &config.otlp;
        let variables = Variables::new(env);
        if variables.is_true(variables.get("SDK_DISABLED")) {
            return Ok(None);
        }
        let mut exports = [None, None, None];
        for signal in SIGNALS {
            let is_listed = otlp
                .signals
                .as_ref()
                .is_none_or(|all| all.contains(&signal));
            if is_listed && variables.allows(signal) {
                let reader = SignalSettingsReader {
                    signal,
                    otlp,
                    variables: &variables,
                    base,
                    source,
                };
                exports[signal as usize] = Some(reader.export()?);
            }
        }
        let parent_based = |ratio| Sampling {
            ratio,
            parent_based: true,
        };
        let sampling = match otlp.sample {
            Some(share) => parent_based(share.ratio()),
            None => variables
                .sampling()
                .unwrap_or(parent_based(DEFAULT_SAMPLE_RATIO)),
        };
        Ok(Some(Self {
            exports,
            sampling,
            resource: resource(config, &variables),
            warnings: variables.into_warnings(),
        }))
    }

    pub(super) fn export(&self, signal: Signal) -> Option<&Export> {
        self.exports[signal as usize].as_ref()
    }

    /// Whether traces are exported.
    pub fn has_traces(&self) -> bool {
        self.export(Signal::Traces).is_some()
    }

    /// Whether metrics are exported.
    pub fn has_metrics(&self) -> bool {
        self.export(Signal::Metrics).is_some()
    }
}

fn resource(config: &TelemetryConfig, variables: &Variables<'_>) -> BTreeMap<String, String> {
    // Without an instance ID, a backend would merge several gateways' counters into one series.
    static INSTANCE: LazyLock<String> = LazyLock::new(|| format!("{:032x}", fastrand::u128(..)));
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    let defaults = [
        ("service.name", "dgate"),
        ("service.version", env!("CARGO_PKG_VERSION")),
        ("service.instance.id", INSTANCE.as_str()),
        ("host.name", &*host),
    ];
    let mut all = BTreeMap::from(defaults.map(|(key, value)| (key.to_owned(), value.to_owned())));
    if let Some(variable) = variables.get("RESOURCE_ATTRIBUTES") {
        match variable.pairs() {
            Some(pairs) => all.extend(pairs),
            None => variables.ignore(&variable, "`key=value,key=value`"),
        }
    }
    if let Some(name) = variables.get("SERVICE_NAME") {
        all.insert("service.name".to_owned(), name.value.to_owned());
    }
    all.extend(config.resource.clone());
    all
}

/// Reads the settings of one signal.
struct SignalSettingsReader<'a> {
    signal: Signal,
    otlp: &'a OtlpConfig,
    variables: &'a Variables<'a>,
    base: &'a Path,
    source: Option<&'a Path>,
}

impl SignalSettingsReader<'_> {
    fn export(&self) -> Result<Export, ConfigError> {
        let otlp = self.otlp;
        let variables = self.variables;
        let option = |name: &str| variables.option(self.signal, name);
        let protocols = [
            ("http/protobuf", OtlpProtocol::Http),
            ("grpc", OtlpProtocol::Grpc),
        ];
        let protocol = otlp
            .protocol
            .or_else(|| variables.choice(option("PROTOCOL"), &protocols))
            .unwrap_or_default();
        let compressions = [("gzip", Compression::Gzip), ("none", Compression::None)];
        let compression = otlp
            .compression
            .or_else(|| variables.choice(option("COMPRESSION"), &compressions));
        let timeout = otlp
            .timeout
            .map(Into::into)
            .or_else(|| variables.millis(option("TIMEOUT")));
        let (target, path) = self.endpoint(protocol)?;
        let mistake = match (protocol, target.port()) {
            (OtlpProtocol::Http, 4317) => Some("4317 is usually for `protocol: grpc`"),
            (OtlpProtocol::Grpc, 4318) => Some("4318 is usually for `protocol: http/protobuf`"),
            _ => None,
        };
        if let Some(mistake) = mistake {
            variables.warn(format!("telemetry.otlp: port {mistake}"));
        }
        let collector = Collector {
            target,
            path,
            protocol,
            headers: self.headers()?,
            gzip: compression == Some(Compression::Gzip),
            timeout: timeout.unwrap_or(DEFAULT_TIMEOUT),
            tls: self.tls()?,
        };
        if let Err(error) = collector.client() {
            return Err(self.invalid("", format!("invalid TLS settings: {error}")));
        }
        Ok(Export {
            collector,
            interval: self.interval(),
        })
    }

    fn invalid(&self, field: &str, detail: impl Into<String>) -> ConfigError {
        let pointer = format!("/telemetry/otlp/{field}");
        ConfigError::at(self.source, pointer.trim_end_matches('/'), detail)
    }

    fn interval(&self) -> Duration {
        let variables = self.variables;
        let millis = |name: &str| variables.millis(variables.get(name));
        match self.signal {
            Signal::Traces => millis("BSP_SCHEDULE_DELAY").unwrap_or(DEFAULT_BATCH_DELAY),
            Signal::Logs => millis("BLRP_SCHEDULE_DELAY").unwrap_or(DEFAULT_BATCH_DELAY),
            Signal::Metrics => {
                let temporality = variables.signal_option(self.signal, "TEMPORALITY_PREFERENCE");
                variables.choice(temporality, &[("cumulative", ())]);
                self.otlp
                    .interval
                    .map(Into::into)
                    .or_else(|| millis("METRIC_EXPORT_INTERVAL"))
                    .unwrap_or(DEFAULT_METRICS_INTERVAL)
            }
        }
    }

    /// Returns the collector's address and the request path, including any query.
    fn endpoint(&self, protocol: OtlpProtocol) -> Result<(Target, Uri), ConfigError> {
        let signal = self.signal;
        let variables = self.variables;
        let is_grpc = protocol == OtlpProtocol::Grpc;
        let from_config = |url: &str| {
            signal_endpoint(url, signal, protocol, true).map_err(|e| self.invalid("endpoint", e))
        };
        if let Some(url) = self.otlp.endpoint.as_deref() {
            return from_config(url);
        }
        let Some(variable) = variables.option(signal, "ENDPOINT") else {
            let port = if is_grpc { 4317 } else { 4318 };
            return from_config(&format!("http://localhost:{port}"));
        };
        let scheme = if !is_grpc || variable.value.contains("://") {
            ""
        } else if variables.is_true(variables.option(signal, "INSECURE")) {
            "http://"
        } else {
            "https://"
        };
        let is_base = variables.signal_option(signal, "ENDPOINT").is_none();
        let url = [scheme, variable.value].concat();
        signal_endpoint(&url, signal, protocol, is_base).map_err(|detail| variable.invalid(detail))
    }

    fn headers(&self) -> Result<HeaderMap, ConfigError> {
        let mut headers = HeaderMap::new();
        if let Some(variable) = self.variables.option(self.signal, "HEADERS") {
            let form = "expected `name=value,name=value`, with `%2C` for a comma in a value";
            for (name, value) in variable.pairs().ok_or_else(|| variable.invalid(form))? {
                let (name, value) =
                    OtlpConfig::header(&name, &value).map_err(|e| variable.invalid(e))?;
                headers.insert(name, value);
            }
        }
        for (name, value) in &self.otlp.headers {
            let (name, value) =
                OtlpConfig::header(name, value.reveal()).map_err(|e| self.invalid("headers", e))?;
            headers.insert(name, value);
        }
        Ok(headers)
    }

    fn tls(&self) -> Result<TlsConfig, ConfigError> {
        let mut tls = TlsConfig::default();
        tls.ca_cert = self.file("ca_cert_file", &self.otlp.ca_cert_file, "CERTIFICATE")?;
        tls.client_cert = self.file("cert_file", &self.otlp.cert_file, "CLIENT_CERTIFICATE")?;
        tls.client_key = self.file("key_file", &self.otlp.key_file, "CLIENT_KEY")?;
        Ok(tls)
    }

    /// Reads the file named by a configuration field, falling back to an environment variable.
    fn file(
        &self,
        field: &str,
        path: &Option<PathBuf>,
        option: &str,
    ) -> Result<Option<String>, ConfigError> {
        if let Some(path) = path {
            let path = self.base.join(path);
            return text::read(&path)
                .map(Some)
                .map_err(|error| self.invalid(field, format!("{}: {error}", path.display())));
        }
        let Some(variable) = self.variables.option(self.signal, option) else {
            return Ok(None);
        };
        // Omit the value from the error, in case the variable contains the key instead of its path.
        let read_error = |error| variable.invalid(format!("cannot read the file: {error}"));
        let text = text::read(Path::new(variable.value));
        text.map(Some).map_err(read_error)
    }
}

/// Returns a signal's collector address and request path. Over HTTP, a base URL gets the signal's
/// path appended, and a signal-specific URL is used unchanged.
fn signal_endpoint(
    url: &str,
    signal: Signal,
    protocol: OtlpProtocol,
    is_base: bool,
) -> Result<(Target, Uri), &'static str> {
    let (target, url) = OtlpConfig::url(url)?;
    let query = url.query().map(|query| format!("?{query}"));
    let query = query.unwrap_or_default();
    let path = match protocol {
        OtlpProtocol::Grpc => {
            let service = match signal {
                Signal::Traces => "trace.v1.TraceService",
                Signal::Metrics => "metrics.v1.MetricsService",
                Signal::Logs => "logs.v1.LogsService",
            };
            format!("/opentelemetry.proto.collector.{service}/Export")
        }
        OtlpProtocol::Http if is_base => {
            let base = url.path().trim_end_matches('/');
            // Users often configure a signal-specific URL such as `/v1/traces` as the base, so
            // remove that suffix first.
            let strip_signal_path =
                |other: &Signal| base.strip_suffix(other.name())?.strip_suffix("/v1/");
            let base = SIGNALS.iter().find_map(strip_signal_path).unwrap_or(base);
            format!("{base}/v1/{}{query}", signal.name())
        }
        OtlpProtocol::Http => format!("{}{query}", url.path()),
    };
    Ok((target, path.parse().map_err(|_| "the URL is too long")?))
}
