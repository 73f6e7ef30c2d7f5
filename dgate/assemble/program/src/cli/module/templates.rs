//! The plugins that `dgate module new --template` writes. The files in the crate's `templates` folder are symbolic links to
//! `plugins/js`, so that `cargo package` includes them.

/// A TypeScript plugin template embedded in the binary.
#[derive(Clone, Copy, clap::ValueEnum)]
pub(super) enum Template {
    /// Allow or deny clients by country
    CountryRestriction,
    /// Send access records to an HTTP collector
    HttpLog,
    /// Temporarily ban IP addresses after repeated 401 responses
    IpBan,
    /// Get OAuth 2.0 access tokens for an upstream
    Oauth2ClientCredentials,
    /// Authenticate opaque OAuth 2.0 tokens
    Oauth2Introspection,
}

/// The contents of the files of a new module.
pub(super) struct NewSources {
    pub(super) module: String,
    pub(super) test: String,
}

impl Template {
    /// The template's files for a module with this name.
    pub(super) fn sources(self, name: &str) -> NewSources {
        macro_rules! renamed {
            ($template:literal) => {
                NewSources {
                    module: renamed!($template, ".ts"),
                    test: renamed!($template, ".test.ts"),
                }
            };
            ($template:literal, $extension:literal) => {
                include_str!(concat!("../../../templates/", $template, $extension))
                    .replace($template, name)
            };
        }
        match self {
            Self::CountryRestriction => renamed!("country-restriction"),
            Self::HttpLog => renamed!("http-log"),
            Self::IpBan => renamed!("ip-ban"),
            Self::Oauth2ClientCredentials => renamed!("oauth2-client-credentials"),
            Self::Oauth2Introspection => renamed!("oauth2-introspection"),
        }
    }
}
