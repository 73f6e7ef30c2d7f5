//! Configuration for the `compress` plugin.

use dgate_core::units::Size;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Compresses responses with Brotli, Zstandard or gzip.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CompressConfig {
    /// The encodings to offer. If the client prefers several equally, the first is used. An empty
    /// list disables compression.
    pub encodings: Vec<Encoding>,
    /// Minimum body size to compress.
    pub min_bytes: Size,
    /// The media types to compress. Each may contain one `*` wildcard.
    pub content_types: Vec<String>,
    /// Compression levels. Higher levels produce smaller bodies but take more time.
    pub levels: Levels,
    /// Marks the ETags that compression weakens, so that the upstream gets its strong tag in
    /// `If-Match`. If disabled, compression only adds `W/`.
    pub restore_if_match: bool,
    /// Whether to compress responses to proxied requests, which are identified by a `Via` header.
    pub proxied: bool,
}

/// A content coding.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum Encoding {
    /// Brotli.
    Br,
    /// Zstandard.
    Zstd,
    /// gzip.
    Gzip,
}

/// The compression level for each encoding.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Levels {
    /// Brotli compression level, from 1 to 6.
    pub br: u8,
    /// Zstandard compression level, from 1 to 9.
    pub zstd: u8,
    /// gzip compression level, from 1 to 9.
    pub gzip: u8,
}

impl Default for Levels {
    fn default() -> Self {
        Self {
            br: 4,
            zstd: 3,
            gzip: 5,
        }
    }
}

impl Default for CompressConfig {
    fn default() -> Self {
        let types = [
            "text/*",
            "application/json",
            "application/*+json",
            "application/x-ndjson",
            "application/javascript",
            "application/x-javascript",
            "application/xml",
            "application/*+xml",
            "application/yaml",
            "application/wasm",
            "image/svg+xml",
            "image/x-icon",
            "image/vnd.microsoft.icon",
            "font/otf",
            "font/ttf",
        ];
        Self {
            encodings: vec![Encoding::Br, Encoding::Zstd, Encoding::Gzip],
            min_bytes: Size::kib(1),
            content_types: types.map(Into::into).into(),
            levels: Levels::default(),
            restore_if_match: true,
            proxied: true,
        }
    }
}

impl Encoding {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Br => "br",
            Self::Zstd => "zstd",
            Self::Gzip => "gzip",
        }
    }
}
