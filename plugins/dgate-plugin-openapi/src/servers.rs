//! Determines the path prefixes at which clients reach the operations, from the document's
//! `servers` lists and the `base_path` setting.

use crate::document::Document;
use serde_json::Value;
use std::cmp::Reverse;

const MAX_SERVERS: usize = 64;
const MAX_URL_PARTS: usize = 32;

/// A prefix that precedes the document's paths in the client's URL.
#[derive(Clone)]
pub(crate) struct Mount {
    /// Has no trailing slash.
    pub(crate) prefix: String,
    /// The server of the operations at this prefix. `None` is the base path, which has them all.
    pub(crate) server: Option<usize>,
}

impl Mount {
    pub(crate) fn serves(&self, server: Option<usize>) -> bool {
        self.server.is_none() || self.server == server
    }
}

/// The paths of a document's servers, without trailing slashes. Only the first of each list counts.
pub(crate) struct ServerPaths {
    document: String,
    /// The other paths that Path Item Objects and operations declare.
    overrides: Vec<String>,
}

impl ServerPaths {
    pub(crate) fn new(root: &Value) -> Self {
        Self {
            document: server_path(&root["servers"][0]),
            overrides: Vec::new(),
        }
    }

    pub(crate) fn document_path(&self) -> &str {
        &self.document
    }

    /// Records the server of the first of `owners` that has one. Returns its index, unless its path
    /// is the same as the document's.
    pub(crate) fn add(&mut self, document: &Document<'_>, owners: &[&Value]) -> Option<usize> {
        let server = owners.iter().find_map(|owner| owner["servers"].get(0))?;
        let path = server_path(server);
        if path == self.document {
            return None;
        }
        if let Some(index) = self.overrides.iter().position(|known| *known == path) {
            return Some(index);
        }
        if path.contains('{') {
            document.warn(server, "a variable in the server's path has no default");
            return None;
        }
        if self.overrides.len() == MAX_SERVERS {
            let cause = format!("the servers have more than {MAX_SERVERS} different paths");
            document.warn(server, cause);
            return None;
        }
        self.overrides.push(path);
        Some(self.overrides.len() - 1)
    }

    /// Returns the prefixes: the base path first, so that no server hides its operations, and then
    /// the longest. If `base_path` adds something before the document's
    /// path, the other servers get the same addition. If it replaces that path, it replaces theirs
    /// too.
    pub(crate) fn mounts(&self, base_path: &str) -> Vec<Mount> {
        let base_path = base_path.trim_end_matches('/');
        let mut mounts = vec![Mount {
            prefix: base_path.to_owned(),
            server: None,
        }];
        if let Some(addition) = base_path.strip_suffix(&self.document) {
            mounts.extend(
                self.overrides
                    .iter()
                    .enumerate()
                    .map(|(index, path)| Mount {
                        prefix: format!("{addition}{path}"),
                        server: Some(index),
                    }),
            );
        }
        mounts.sort_by_key(|mount| (mount.server.is_some(), Reverse(mount.prefix.len())));
        mounts
    }
}

/// The path of a Server Object, with the defaults of its variables.
fn server_path(server: &Value) -> String {
    let template = server["url"].as_str().unwrap_or_default();
    let mut url = String::new();
    for part in template.split_inclusive('}').take(MAX_URL_PARTS) {
        let (literal, name) = part.split_once('{').unwrap_or((part, ""));
        match &server["variables"][name.trim_end_matches('}')]["default"] {
            Value::String(default) => url.extend([literal, default.as_str()]),
            Value::Number(default) => url += &format!("{literal}{default}"),
            _ => url += part,
        }
    }
    let url = url.trim().split(['?', '#']).next().unwrap_or_default();
    let address = url.split_once("//").map(|(_, address)| address);
    let rest = address.unwrap_or(url);
    let (first, after_host) = rest.split_once('/').unwrap_or((rest, ""));
    let has_host = address.is_some() || first.contains(['.', ':', '{']) || first == "localhost";
    let path = if has_host { after_host } else { rest };
    match path.trim_matches('/') {
        "" => String::new(),
        path => format!("/{path}"),
    }
}
