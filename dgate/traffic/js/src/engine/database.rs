//! Parses the database URL of a `hyperdrive` binding.

use dgate_model::resource::NetPermission;
use percent_encoding::percent_decode_str;
use serde::Serialize;
use url::Url;

/// A database URL read from a binding's secret.
#[derive(PartialEq)]
pub(crate) struct Database {
    pub(crate) url: String,
    pub(crate) parts: Result<DatabaseUrl, DatabaseUrlError>,
    /// The password as a `URL` shows it, with special characters percent-encoded.
    encoded_password: Option<String>,
}

/// A parsed PostgreSQL or MySQL URL. Its fields become the binding's JavaScript properties.
#[derive(PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DatabaseUrl {
    connection_string: String,
    /// The host, without brackets around an IPv6 address.
    host: String,
    port: u16,
    user: String,
    password: String,
    database: String,
}

/// An invalid database URL. Callers prefix the message with the secret's name, and it never quotes
/// the value.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error(
    "is not the URL of a database: write `postgres://USER:PASSWORD@HOST:PORT/DATABASE` or the `mysql://` equivalent, \
     with special characters of the password percent-encoded"
)]
pub struct DatabaseUrlError;

impl Database {
    pub(crate) fn from_url(url: String) -> Self {
        let parts = url.parse();
        let parsed = Url::parse(url.trim()).ok();
        let encoded_password = parsed.as_ref().and_then(Url::password).map(str::to_owned);
        Self {
            url,
            parts,
            encoded_password,
        }
    }

    /// Returns the strings to redact from logs: the URL, and the password in encoded and decoded
    /// form.
    pub(crate) fn secrets(&self) -> [Option<&str>; 3] {
        let password = self.parts.as_ref().ok().map(|parts| &*parts.password);
        [Some(&self.url), self.encoded_password.as_deref(), password]
    }
}

impl DatabaseUrl {
    /// Whether an entry of `permissions.net` allows this database even at a private address.
    pub fn is_listed_in(&self, entry: &NetPermission) -> bool {
        !entry.is_only_public() && entry.allows(&self.host, self.port)
    }

    /// The entry of `permissions.net` that allows this database.
    pub fn permission(&self) -> String {
        if self.host.contains(':') {
            return format!("[{}]:{}", self.host, self.port);
        }
        format!("{}:{}", self.host, self.port)
    }
}

impl std::str::FromStr for DatabaseUrl {
    type Err = DatabaseUrlError;

    fn from_str(text: &str) -> Result<Self, DatabaseUrlError> {
        // A secret from a file often ends with a line break.
        let text = text.trim();
        let url = Url::parse(text).map_err(|_| DatabaseUrlError)?;
        let default_port = match url.scheme() {
            "postgres" | "postgresql" => 5432,
            "mysql" => 3306,
            _ => return Err(DatabaseUrlError),
        };
        let host = url.host_str().ok_or(DatabaseUrlError)?;
        let decode = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
        Ok(Self {
            connection_string: text.to_owned(),
            host: host.trim_matches(['[', ']']).to_owned(),
            port: url.port().unwrap_or(default_port),
            user: decode(url.username()),
            password: decode(url.password().unwrap_or_default()),
            database: decode(url.path().trim_start_matches('/')),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_spellings_of_the_password_are_secret() {
        let url = "postgres://ann:s3cr%40t@db/shop";
        let database = Database::from_url(url.to_owned());
        assert_eq!(database.secrets(), [url, "s3cr%40t", "s3cr@t"].map(Some));
    }
}
