//! Serves the dashboard's HTML page at `/` and its static [files] under `/dashboard/{build}/`.
//!
//! `build` is a hash of all sources, so browsers can cache the files indefinitely and never mix
//! versions after an upgrade. Each file is compiled and compressed on first request, so an unused
//! dashboard costs no memory or CPU time.

mod files;

use super::blocking::run_blocking;
use super::call::ApiResult;
use super::problem::ApiError;
use axum::response::IntoResponse;
use bytes::Bytes;
use dgate_core::content::accepted_encodings;
use dgate_model::config::AdminConfig;
use dgate_typescript::{Language, transpile};
use files::{FILES, PAGE};
use flate2::{Compression, write::GzEncoder};
use http::{HeaderMap, header};
use sha2::{Digest, Sha256};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{LazyLock, OnceLock};

const LOG_TARGET: &str = "dgate::admin::dashboard";

/// The routes of the dashboard.
pub(super) const PATHS: [&str; 2] = ["/", "/dashboard/{*file}"];

/// Restricts the page to its own origin, blocks HTML injection with Trusted Types, and forbids
/// framing.
const CSP: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

static BUILD: LazyLock<String> = LazyLock::new(|| {
    // Include the crate version, because the TypeScript compiler's output can change between
    // releases.
    let mut hash = Sha256::new_with_prefix(env!("CARGO_PKG_VERSION"));
    for (name, source) in FILES {
        hash.update(name);
        hash.update(source);
    }
    data_encoding::HEXLOWER.encode(&hash.finalize()[..8])
});

/// The cache of compiled files, in the order of [`FILES`].
static PREPARED: [OnceLock<Result<CompiledFile, String>>; FILES.len()] =
    [const { OnceLock::new() }; FILES.len()];

struct CompiledFile {
    plain: Bytes,
    gzip: Bytes,
}

/// Logs the dashboard's URL.
pub(super) fn announce(config: &AdminConfig, mut address: SocketAddr) {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    let scheme = if config.tls.is_some() {
        "https"
    } else {
        "http"
    };
    let url = config
        .public_url
        .clone()
        .unwrap_or_else(|| format!("{scheme}://{address}/"));
    tracing::info!(target: LOG_TARGET, %url, "dashboard is available");
}

/// The response to a `GET` of one of the [`PATHS`].
pub(super) async fn file(path: &str, headers: &HeaderMap) -> ApiResult {
    let (name, cache_control) = match path.strip_prefix("/dashboard/") {
        None => (Some(PAGE), "no-cache"),
        Some(asset_path) => (asset_name(asset_path), "max-age=31536000, immutable"),
    };
    let Some(index) = FILES.iter().position(|file| Some(file.0) == name) else {
        let detail = "dashboard file not found in this release: reload the page at `/`";
        // Do not cache the 404, because another node may serve the file during a rolling upgrade.
        let uncached = [(header::CACHE_CONTROL, "no-store")];
        return Ok((uncached, ApiError::not_found(detail)).into_response());
    };
    let (name, source) = FILES[index];
    let prepare_once =
        move || Ok::<_, ApiError>(PREPARED[index].get_or_init(|| prepare(name, source)));
    let prepared = match PREPARED[index].get() {
        Some(prepared) => prepared,
        None => run_blocking(prepare_once).await?,
    };
    let prepared = prepared.as_ref().map_err(ApiError::internal)?;
    let response_headers = [
        (header::CONTENT_TYPE, media_type(name)),
        (header::CACHE_CONTROL, cache_control),
        (header::VARY, "accept-encoding"),
        (header::CONTENT_SECURITY_POLICY, CSP),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    if !accepts_gzip(headers) {
        return Ok((response_headers, prepared.plain.clone()).into_response());
    }
    let coding = [(header::CONTENT_ENCODING, "gzip")];
    Ok((response_headers, coding, prepared.gzip.clone()).into_response())
}

/// Extracts the name from `{build}/{name}`. Returns `None` for another build, and for the HTML
/// page, which browsers must not cache.
fn asset_name(path: &str) -> Option<&str> {
    let name = path.strip_prefix(BUILD.as_str())?.strip_prefix('/')?;
    if name == PAGE {
        return None;
    }
    Some(name)
}

fn prepare(name: &str, source: &'static str) -> Result<CompiledFile, String> {
    let plain = if name.ends_with(".ts") {
        let module = transpile(name, source, Language::TypeScript).map_err(|errors| {
            let errors: Vec<_> = errors.iter().map(ToString::to_string).collect();
            format!("cannot compile `{name}`: {}", errors.join("; "))
        })?;
        Bytes::from(module.code)
    } else if name == PAGE {
        Bytes::from(source.replace("/BUILD/", &format!("/{}/", *BUILD)))
    } else {
        Bytes::from_static(source.as_bytes())
    };
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let gzip = encoder
        .write_all(&plain)
        .and_then(|()| encoder.finish())
        .map_err(|error| format!("cannot compress `{name}`: {error}"))?;
    let gzip = gzip.into();
    Ok(CompiledFile { plain, gzip })
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("ts") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}

/// Whether `Accept-Encoding` names gzip with a weight above 0.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    accepted_encodings(headers)
        .any(|(name, weight)| name.eq_ignore_ascii_case(b"gzip") && weight > 0.0)
}
