//! Reads `users` and `users_file`, which have the format of `htpasswd`: one line `name:hash` for
//! each user.

use crate::BasicAuthConfig;
use dgate_core::consumer::{BasicCredential, Consumer, Consumers, Credential};
use dgate_core::plugin::WatchedFile;
use dgate_core::{FieldError, Setup, password};
use std::collections::HashSet;
use std::sync::Arc;

/// Maximum number of warnings for one file.
const MAX_WARNINGS: usize = 10;

/// Users configured on the plugin, which replace the namespace's consumers.
#[derive(Clone, Debug)]
pub(crate) enum LocalUsers {
    Inline(Arc<Consumers>),
    File(WatchedFile<Consumers>),
}

impl LocalUsers {
    pub(crate) fn from_config(
        config: &BasicAuthConfig,
        setup: &Setup,
    ) -> Result<Option<Self>, FieldError> {
        match (&config.users, &config.users_file) {
            (None, None) => Ok(None),
            (Some(_), Some(_)) => Err(FieldError::new(
                "/users_file",
                "expected either `users` or `users_file`",
            )),
            (None, Some(path)) => {
                let resolved = setup.path(path);
                let file = setup.file("/users_file", path, move |bytes, warnings| {
                    let users = parse(bytes, warnings);
                    // Otherwise a dry run could hide any public file.
                    if !users.is_empty() {
                        dgate_core::content::keep_private(&resolved);
                    }
                    users
                });
                Ok(Some(Self::File(file)))
            }
            (Some(text), None) => {
                let mut warnings = Vec::new();
                let users = parse(text.clone().into_bytes(), &mut warnings);
                for detail in warnings {
                    // Warnings attached to a secret field are redacted. This warning quotes no
                    // input, so it is attached to the root instead.
                    setup.warn("", format!("`users`: {detail}"));
                }
                Ok(Some(Self::Inline(Arc::new(users))))
            }
        }
    }

    /// `None` while the file cannot be read.
    pub(crate) fn get(&self) -> Option<Arc<Consumers>> {
        match self {
            Self::Inline(users) => Some(users.clone()),
            Self::File(file) => file.get(),
        }
    }

    /// Whether the file should be checked for changes.
    pub(crate) fn is_due(&self) -> bool {
        matches!(self, Self::File(file) if file.is_due())
    }
}

/// Parses an `htpasswd` file. Warnings do not quote invalid lines, which may contain a password.
fn parse(bytes: Vec<u8>, warnings: &mut Vec<String>) -> Consumers {
    // A byte order mark selects UTF-16, which Windows PowerShell writes.
    let (text, _, _) = encoding_rs::UTF_8.decode(&bytes);
    if text.contains('\0') {
        warnings
            .push("it looks like UTF-16 without a byte order mark: save it as UTF-8".to_owned());
        return Consumers::default();
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut names = HashSet::new();
    let mut users = Vec::new();
    for (index, line) in text.lines().enumerate() {
        // Concatenated files can contain several byte order marks.
        let line = line.trim_start_matches('\u{feff}').trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        // Apache and nginx ignore what follows a second colon.
        let mut fields = line.split(':').map(str::trim);
        let problem = match (fields.next().filter(|name| !name.is_empty()), fields.next()) {
            (Some(name), Some(_)) if name.contains(|c: char| c.is_control() || c == '\u{fffd}') => {
                "the user name is not valid: save the file as UTF-8"
            }
            (Some(name), Some(_)) if !names.insert(name) => {
                "an earlier line has the same user: remove one of them"
            }
            (Some(_), Some(hash)) if password::check(hash).is_err() => {
                "the hash is not bcrypt, argon2, `$apr1$` or `{SHA}`: set the password again with `htpasswd -B`"
            }
            (Some(name), Some(hash)) => {
                users.push(Consumer::new(
                    name,
                    vec![Credential::Basic(BasicCredential::hashed(name, hash))],
                ));
                continue;
            }
            _ => "expected `name:hash`",
        };
        if warnings.len() < MAX_WARNINGS {
            warnings.push(format!("line {} is ignored: {problem}", index + 1));
        }
    }
    if users.is_empty() {
        warnings.push(
            "no users are defined, so nobody can log in: add one with `htpasswd -B`".to_owned(),
        );
    }
    // The names are unique, so there are no duplicates.
    Consumers::new(users).unwrap_or_default()
}
