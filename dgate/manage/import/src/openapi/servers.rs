//! Creates a service for each OpenAPI server in use. The upstream path is the server's path
//! followed by the operation's path.

use super::document::{Document, entries, items};
use crate::draft::{Draft, Kind};
use dgate_model::config::Node;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const UPSTREAM_HINT: &str = "name the upstream, as in --upstream http://127.0.0.1:3000";

/// Limits the total size of embedded documents, because each service contains a copy.
const MAX_EMBEDDED_BYTES: usize = 32 << 20;

struct Url {
    /// The scheme and host, or `None` for a relative URL.
    origin: Option<String>,
    /// The path without a trailing slash.
    path: String,
}

pub(super) struct Servers<'a> {
    document: &'a Document<'a>,
    upstream: Option<Url>,
    /// The `openapi` plugin for each service.
    plugin: Option<Value>,
    /// The name of the service for each URL.
    names: BTreeMap<String, String>,
}

impl<'a> Servers<'a> {
    pub(super) fn new(
        document: &'a Document<'a>,
        upstream: Option<&str>,
        plugin: Option<Value>,
    ) -> Result<Self, String> {
        let upstream = upstream.map(Url::parse);
        if upstream.as_ref().is_some_and(|url| url.origin.is_none()) {
            return Err("--upstream must be a URL such as http://127.0.0.1:3000".into());
        }
        let names = BTreeMap::new();
        Ok(Self {
            document,
            upstream,
            plugin,
            names,
        })
    }

    /// Returns the service name for an operation, using the first of `owners` that defines
    /// `servers`, or the document's default.
    pub(super) fn service(
        &mut self,
        owners: &[&Node],
        draft: &mut Draft,
    ) -> Result<String, String> {
        let override_server = owners.iter().find_map(|owner| first_server(owner));
        let url = self.url(override_server)?;
        if let Some(name) = self.names.get(&url) {
            return Ok(name.clone());
        }
        let title = self.document.root.at("/info/title").and_then(Node::as_str);
        let address = url.split_once("://").map_or("", |(_, address)| address);
        let title = title.filter(|title| override_server.is_none() && title.is_ascii());
        let preferred_name = title.unwrap_or(address);
        let name = draft.reserve_name(Kind::Service, preferred_name);
        let mut service = json!({"name": name, "urls": [url]});
        if let Some(plugin) = &self.plugin {
            let size = plugin["config"]["document"].as_str().map_or(0, str::len);
            if size * (self.names.len() + 1) > MAX_EMBEDDED_BYTES {
                let problem = "a copy of the document for each server exceeds 32MiB: \
                               import without validation, and add the `openapi` plugin to the namespace";
                return Err(self.document.error(self.document.root.span, problem));
            }
            service["plugins"] = json!([plugin]);
        }
        draft.add(Kind::Service, service, Vec::new());
        self.names.insert(url, name.clone());
        Ok(name)
    }

    fn url(&self, override_server: Option<&Node>) -> Result<String, String> {
        let root = self.document.root;
        let main_server = first_server(root);
        let override_url = override_server
            .map(|server| self.read(server))
            .transpose()?;
        let main = match main_server.map(|server| self.read(server)) {
            Some(Ok(url)) => url,
            Some(Err(error)) if self.upstream.as_ref().is_none_or(|url| url.path.is_empty()) => {
                return Err(error);
            }
            _ => Url::parse("/"),
        };
        if let Some(Url {
            origin: Some(origin),
            path,
        }) = &override_url
            && Some(origin) != main.origin.as_ref()
        {
            return Ok(format!("{origin}{path}"));
        }
        let upstream = self.upstream.as_ref();
        let Some(origin) = upstream.unwrap_or(&main).origin.as_ref() else {
            let span = override_server
                .or(main_server)
                .map_or(root.span, |server| server.span);
            return Err(self.document.error(span, &format!("the first server is missing, or its URL has no `http://` or `https://`: {UPSTREAM_HINT}")));
        };
        let with_path = override_url
            .as_ref()
            .or(upstream.filter(|url| !url.path.is_empty()));
        Ok(format!("{origin}{}", with_path.unwrap_or(&main).path))
    }

    fn read(&self, server: &Node) -> Result<Url, String> {
        let url = server.get("url").and_then(Node::as_str);
        let mut url = url
            .ok_or_else(|| self.document.error(server.span, "a server needs a `url`"))?
            .to_owned();
        for (name, variable) in server.get("variables").map_or(&[][..], entries) {
            let Some(default) = variable.get("default") else {
                continue;
            };
            let text = default
                .as_str()
                .map_or_else(|| default.to_json().to_string(), str::to_owned);
            url = url.replace(&format!("{{{}}}", name.text), &text);
            if url.len() > 8192 {
                return Err(self
                    .document
                    .error(server.span, "the URL of the server is too long"));
            }
        }
        let mut url = Url::parse(&url);
        if url.path.contains('{') {
            return Err(self.document.error(
                server.span,
                &format!("a variable of the server has no `default`: {UPSTREAM_HINT}/v1"),
            ));
        }
        url.origin = url.origin.filter(|origin| !origin.contains('{'));
        Ok(url)
    }
}

impl Url {
    fn parse(text: &str) -> Self {
        let text = text.trim().split(['?', '#']).next().unwrap_or_default();
        let Some((scheme, rest)) = text
            .split_once("//")
            .filter(|(scheme, _)| !scheme.contains('/'))
        else {
            // `api.example.com/v1` lacks its scheme, and is not meant as a path.
            let (first, path) = text.split_once('/').unwrap_or((text, ""));
            let is_host = first.contains(['.', ':']) || first == "localhost";
            return Self::new(None, if is_host { path } else { text });
        };
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let host = authority.rsplit('@').next().unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        let is_usable = matches!(scheme.as_str(), "http:" | "https:") && !host.is_empty();
        Self::new(is_usable.then(|| format!("{scheme}//{host}")), path)
    }

    fn new(origin: Option<String>, path: &str) -> Self {
        let segments = path
            .split('/')
            .filter(|segment| !matches!(*segment, "" | "." | ".."));
        let path = segments.flat_map(|segment| ["/", segment]).collect();
        Self { origin, path }
    }
}

fn first_server(owner: &Node) -> Option<&Node> {
    items(owner.get("servers")?).first()
}
