//! Reads the resources of a running DGate 1 or 2 from its Admin API. Only `GET` requests are sent,
//! and redirects are not followed.

use data_encoding::BASE64;
use dgate_cli::commands::{Failure, sanitize, tls};
use dgate_cli::translate::OldVersion;
use dgate_cli::translate::TranslationWarnings;
use dgate_cli::translate::old::{KINDS, bundle, label};
use dgate_cli::translate::table::{one_or_many, take, text};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::HashSet;
use std::path::Path;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for one request, including its response body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The maximum total size of all responses, in bytes.
const MAX_BYTES: u64 = 512 * 1024 * 1024;

/// The number of documents requested per page.
const PAGE_SIZE: usize = 1000;

const HINT: &str = "use the Admin API address of DGate 1 or 2, such as http://127.0.0.1:9080; pass credentials with --auth or --key";

/// An Admin API client for DGate 1 or 2.
pub(crate) struct OldGateway {
    agent: ureq::Agent,
    base: String,
    headers: Vec<(&'static str, String)>,
    /// What is left of [`MAX_BYTES`].
    budget: Cell<u64>,
}

impl OldGateway {
    pub(crate) fn new(
        url: &str,
        auth: Option<&str>,
        key: Option<&str>,
        ca_cert: Option<&Path>,
    ) -> Result<Self, Failure> {
        let base = url.trim().trim_end_matches('/').trim_end_matches("/api/v1");
        // The messages omit the URL, which may contain a password.
        if let Err(error) = base.parse::<dgate_core::Target>() {
            return Err(Failure::usage("invalid URL", error.reason(), HINT));
        }
        if auth.is_some_and(|auth| !auth.contains(':')) {
            return Err(Failure::usage(
                "--auth",
                "expected USER:PASSWORD",
                "use --key for a key",
            ));
        }
        let mut config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .timeout_connect(Some(CONNECT_TIMEOUT))
            .timeout_global(Some(REQUEST_TIMEOUT));
        if base.to_lowercase().starts_with("https:") {
            config = config.tls_config(tls(ca_cert, true)?);
        }
        let mut headers = Vec::new();
        if let Some(auth) = auth {
            let credentials = BASE64.encode(auth.as_bytes());
            headers.push(("authorization", format!("Basic {credentials}")));
        }
        if let Some(key) = key {
            headers.push(("x-dgate-key", key.to_owned()));
        }
        Ok(Self {
            agent: config.build().new_agent(),
            base: base.to_owned(),
            headers,
            budget: Cell::new(MAX_BYTES),
        })
    }

    /// Reads everything, and translates it to a bundle.
    pub(crate) fn read(&self, notes: &mut TranslationWarnings) -> Result<Value, Failure> {
        let (namespaces, version) = self.list("namespace")?;
        let mut old = json!({"namespaces": namespaces});
        for (kind, _) in KINDS
            .iter()
            .filter(|(kind, _)| !["namespace", "document"].contains(kind))
        {
            let mut all = Vec::new();
            for namespace in &namespaces {
                let path = format!("{kind}?namespace={}", encoded(&namespace["name"]));
                let (resources, _) = self.list(&path)?;
                all.extend(resources);
            }
            old[format!("{kind}s")] = all.into();
        }
        let mut documents = Vec::new();
        for collection in one_or_many(&old["collections"]) {
            if version == OldVersion::One && collection["visibility"] == "private" {
                notes.add(&label("collection", collection), "its documents are left out: the old gateway does not list documents in a private collection")
            } else {
                documents.extend(self.documents(collection, version, notes)?)
            }
        }
        old["documents"] = documents.into();
        for secret in one_or_many(&take(&mut old, "secrets").unwrap_or_default()) {
            notes.access(
                &label("secret", secret),
                "left out: the old gateway does not expose secrets; set it with `dgate put secret`",
            );
        }
        if version == OldVersion::One && one_or_many(&old["domains"]).len() > 1 {
            notes.access(
                "domains",
                "version 1 does not expose `priority`: set it where patterns overlap",
            );
        }
        notes.access("settings", "the Admin API does not show allow lists and authentication: `dgate import FILE` translates them");
        bundle(&old, version, &[], notes).map_err(|error| Failure::new(&self.base, error, HINT))
    }

    fn documents(
        &self,
        collection: &Value,
        version: OldVersion,
        notes: &mut TranslationWarnings,
    ) -> Result<Vec<Value>, Failure> {
        let namespace = encoded(&collection["namespace"]);
        let name = encoded(&collection["name"]);
        let mut all = Vec::new();
        let mut seen = HashSet::new();
        let mut start = 0;
        loop {
            // Version 1 swaps the two parameters.
            let range = if version == OldVersion::One {
                format!("limit={start}&offset={PAGE_SIZE}")
            } else {
                format!("limit={PAGE_SIZE}&offset={start}")
            };
            let path = format!("document?namespace={namespace}&collection={name}&{range}");
            let (status, body) = self.get(&path)?;
            if status == 403 {
                notes.add(
                    &label("collection", collection),
                    "its documents are left out: the old gateway refuses to list them",
                );
                return Ok(all);
            }
            let (page, _) = self.parse_list(&path, status, body)?;
            let count_before = all.len();
            // Version 1 also omits the last document of a page, so pages must overlap.
            start += page.len().min(PAGE_SIZE - 1);
            all.extend(
                page.into_iter()
                    .filter(|document| seen.insert(text(&document["id"]))),
            );
            if all.len() == count_before {
                return Ok(all);
            }
        }
    }

    fn list(&self, path: &str) -> Result<(Vec<Value>, OldVersion), Failure> {
        let (status, body) = self.get(path)?;
        self.parse_list(path, status, body)
    }

    /// Parses a list response and detects the gateway version from its envelope.
    fn parse_list(
        &self,
        path: &str,
        status: u16,
        mut body: Value,
    ) -> Result<(Vec<Value>, OldVersion), Failure> {
        let version = if body["success"].is_null() {
            OldVersion::One
        } else {
            OldVersion::Two
        };
        let is_empty = body["status_code"] == 200 || body["success"] == true;
        match (
            status,
            take(&mut body, "data").or_else(|| take(&mut body, "documents")),
        ) {
            (200, Some(Value::Array(all))) => Ok((all, version)),
            (200, Some(Value::Null)) if body["success"] != false => Ok((Vec::new(), version)),
            (200, None) if is_empty => Ok((Vec::new(), version)),
            (200, _) => Err(self.failure(
                path,
                "the response is not a DGate 1 or 2 resource list; for the current version, use `dgate export`",
            )),
            (500.., _) => Err(Failure::new(
                format!("GET {}/api/v1/{path}", self.base),
                format!("status {status}"),
                "the old gateway has failed: see its log, and try again",
            )),
            _ => Err(self.failure(path, &format!("status {status}"))),
        }
    }

    /// Sends a request and returns the status and JSON body, which is null if it cannot be parsed.
    fn get(&self, path: &str) -> Result<(u16, Value), Failure> {
        let to_failure = |error| match error {
            ureq::Error::BodyExceedsLimit(_) => self.failure(path, "the responses exceed 512MiB"),
            error => self.failure(path, &error.to_string()),
        };
        let mut request = self.agent.get(format!("{}/api/v1/{path}", self.base));
        for (name, value) in &self.headers {
            request = request.header(*name, value);
        }
        let mut response = request.call().map_err(to_failure)?;
        let body = response.body_mut().with_config().limit(self.budget.get());
        let body = body.read_to_vec().map_err(to_failure)?;
        self.budget
            .set(self.budget.get().saturating_sub(body.len() as u64));
        Ok((
            response.status().as_u16(),
            serde_json::from_slice(&body).unwrap_or_default(),
        ))
    }

    fn failure(&self, path: &str, cause: &str) -> Failure {
        Failure::new(
            format!("GET {}/api/v1/{path}", self.base),
            sanitize(cause),
            HINT,
        )
    }
}

fn encoded(name: &Value) -> String {
    utf8_percent_encode(&text(name), NON_ALPHANUMERIC).to_string()
}
