//! The `telemetry` section. Omitted fields are read from the `OTEL_*` environment variables when
//! the exporter starts.

use super::{Duration, SecretText};
use crate::input::{Diagnostic, Node, join};
use crate::resource::rollout::Percent;
use dgate_core::Target;
use http::{HeaderName, HeaderValue, Uri};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;

/// OpenTelemetry export of traces, metrics and logs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TelemetryConfig {
    /// The OTLP collector to export to. Omitted fields are taken from `OTEL_*` environment
    /// variables.
    pub otlp: OtlpConfig,
    /// Attributes that describe this gateway, such as `service.name`.
    pub resource: BTreeMap<String, String>,
}

impl TelemetryConfig {
    /// Returns whether this section enables traces. Environment variables can still disable them.
    pub fn has_traces(&self) -> bool {
        let signals = self.otlp.signals.as_ref();
        signals.is_none_or(|all| all.contains(&Signal::Traces))
    }
}

/// OTLP exporter settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OtlpConfig {
    /// URL of the collector, without `/v1/traces`. Default `http://localhost:4318`, or port 4317
    /// with `grpc`.
    pub endpoint: Option<String>,
    /// Protocol of the collector. Default `http/protobuf`.
    pub protocol: Option<OtlpProtocol>,
    /// Headers to send with each export request, such as `authorization`. Their values are never
    /// shown.
    #[schemars(extend("writeOnly" = true))]
    pub headers: BTreeMap<String, SecretText>,
    /// Trace sampling rate for requests without a `traceparent` header. Default 1%.
    pub sample: Option<Percent>,
    /// The signals to export. Default: `traces`, `metrics` and `logs`.
    pub signals: Option<Vec<Signal>>,
    /// Interval between metric exports. Default 60s.
    pub interval: Option<Duration>,
    /// Timeout for each export attempt. Default 10s.
    pub timeout: Option<Duration>,
    /// Compression of exports. Default `none`.
    pub compression: Option<Compression>,
    /// PEM file with the CA certificates to trust, relative to the configuration file. By default,
    /// the system trust store is used.
    pub ca_cert_file: Option<PathBuf>,
    /// PEM file with the client certificate chain.
    pub cert_file: Option<PathBuf>,
    /// File with the private key of `cert_file`.
    pub key_file: Option<PathBuf>,
}

/// An OTLP transport protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub enum OtlpProtocol {
    /// Protocol Buffers in POST requests.
    #[default]
    #[serde(rename = "http/protobuf")]
    Http,
    /// gRPC.
    #[serde(rename = "grpc")]
    Grpc,
}

/// A kind of telemetry.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Signal {
    /// The spans of sampled requests.
    Traces,
    /// The metrics that `/metrics` exposes.
    Metrics,
    /// Log records.
    Logs,
}

/// The compression of exports.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Compression {
    /// No compression.
    None,
    /// gzip.
    Gzip,
}

impl Signal {
    /// The name in paths, variables and labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Traces => "traces",
            Self::Metrics => "metrics",
            Self::Logs => "logs",
        }
    }
}

impl OtlpConfig {
    /// Parses a collector URL into its origin and full URI. Errors do not quote the URL, because it
    /// may contain an API key.
    pub fn url(text: &str) -> Result<(Target, Uri), &'static str> {
        const FORM: &str = "expected a URL such as `http://collector:4318`";
        let uri: Uri = text.trim().parse().map_err(|_| FORM)?;
        let Some(scheme @ ("http" | "https")) = uri.scheme_str() else {
            return Err(FORM);
        };
        let authority = uri.authority().ok_or(FORM)?;
        if authority.as_str().contains('@') {
            return Err("credentials in the URL are not supported: set the header `authorization`");
        }
        match Target::endpoint(&format!("{scheme}://{authority}")) {
            Ok(target) => Ok((target, uri)),
            Err(error) => Err(error.reason()),
        }
    }

    /// Parses a header. Errors quote neither part, because a mistake can move the secret into the
    /// name.
    pub fn header(name: &str, value: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
        let name = HeaderName::try_from(name).map_err(|_| "invalid header name")?;
        // A secret from a file often ends with a line break.
        let mut value = HeaderValue::from_bytes(value.trim().as_bytes())
            .map_err(|_| "a header value must not contain line breaks or control characters")?;
        value.set_sensitive(true);
        Ok((name, value))
    }

    pub(super) fn check(&self, node: &Node, errors: &mut Vec<Diagnostic>) {
        let mut report = |field: &str, detail: &str| {
            errors.push(node.diagnose(&format!("/telemetry/otlp/{field}"), detail));
        };
        if let Some(Err(detail)) = self.endpoint.as_deref().map(Self::url) {
            report("endpoint", detail);
        }
        for (name, value) in &self.headers {
            match Self::header(name, value.reveal()) {
                Ok(_) => {}
                Err(detail) if Self::header(name, "").is_err() => report("headers", detail),
                Err(detail) => report(&join("headers", name), detail),
            }
        }
        if self.sample > Some(Percent::ALL) {
            report("sample", "`sample` must be at most 100%");
        }
        for (field, time) in [("interval", self.interval), ("timeout", self.timeout)] {
            if time.is_some_and(|time| time.is_zero()) {
                report(field, &format!("`{field}` must be greater than 0"));
            }
        }
        match (&self.cert_file, &self.key_file) {
            (Some(_), None) => report("cert_file", "`cert_file` needs a `key_file`"),
            (None, Some(_)) => report("key_file", "`key_file` needs a `cert_file`"),
            _ => {}
        }
    }
}
