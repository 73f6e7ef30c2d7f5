//! Warnings about valid settings that are probably a mistake or a risk. The log and `dgate check` show them.

use super::{AdminAuth, AdminConfig, Config};

/// A warning about a setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Caution {
    /// JSON pointer into the configuration file.
    pub(crate) pointer: &'static str,
    /// The message, with a suggestion.
    pub(crate) detail: &'static str,
}

impl Config {
    /// All warnings about the file.
    #[cfg(feature = "cli")]
    pub(crate) fn cautions(&self) -> Vec<Caution> {
        let mut found = match self.admin.listen.get() {
            Some(address) => self.admin.cautions(!address.is_loopback()),
            None => Vec::new(),
        };
        found.extend(
            self.cluster
                .as_ref()
                .and_then(|cluster| cluster.caution(self.node.id)),
        );
        found
    }
}

impl AdminConfig {
    /// Warnings about the Admin API. `exposed`: it listens on other addresses than loopback.
    pub(crate) fn cautions(&self, exposed: bool) -> Vec<Caution> {
        let mut found = Vec::new();
        if let AdminAuth::Jwt(jwt) = &self.auth
            && jwt.jwks_url.is_some()
            && jwt.audience.is_none()
        {
            found.push(Caution {
                pointer: "/admin/auth/audience",
                detail: "`admin.auth` has no `audience`: tokens that the issuer made for other applications are \
                         accepted too; set the `aud` of tokens for this gateway",
            });
        }
        if exposed && self.tls.is_none() {
            found.push(Caution {
                pointer: "/admin/tls",
                detail: "the Admin API is open beyond loopback without `admin.tls`: anybody on the network can read keys, \
                         passwords and secrets, unless a proxy in front speaks HTTPS",
            });
        }
        found
    }
}
