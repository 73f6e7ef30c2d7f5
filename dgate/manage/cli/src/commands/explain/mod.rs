//! `dgate explain`: shows how the gateway would handle a request. With `--send`, it also sends the
//! request and reports each step's duration.

mod request_trace;
mod send;
mod tree;

use super::Client;
use super::failure::Failure;
use super::http::{Api, ApiResponse};
use super::output::{as_message, note};
use super::received::WithRawJson;
use dgate_api::endpoints::{DEBUG_TOKEN, EXPLAIN};
use dgate_api::messages::{DebugToken, Explain as ExplainRequest, HeaderValues, Problem};
use request_trace::RequestTrace;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Arguments of `dgate explain`.
#[derive(clap::Args)]
#[command(
    override_usage = "dgate explain [OPTIONS] [METHOD] <URL>\n       dgate explain --token [--ttl <DURATION>]"
)]
pub struct Explain {
    /// URL or path, optionally preceded by a method other than GET
    #[arg(value_name = "URL", num_args = 1..=2, required_unless_present = "token")]
    request: Vec<String>,
    /// Request header; can be repeated
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    headers: Vec<String>,
    /// IP address of the connecting peer [default: 127.0.0.1]
    #[arg(long, value_name = "IP")]
    client_ip: Option<std::net::IpAddr>,
    /// Also send the request to the URL, with a debug token and without a body, and show its steps
    #[arg(long, conflicts_with = "client_ip")]
    send: bool,
    /// With --send, accept any certificate
    #[arg(short = 'k', long, requires = "send")]
    insecure: bool,
    /// Print a debug token header. Requests with this header get Server-Timing and are always
    /// logged
    #[arg(long, conflicts_with_all = ["request", "headers", "client_ip", "send"])]
    token: bool,
    /// How long the token is valid, up to 1h [default: 10m]
    #[arg(long, value_name = "DURATION", conflicts_with = "request")]
    ttl: Option<String>,
    #[command(flatten)]
    client: Client,
}

impl Explain {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let output = &self.client.output;
        if self.token {
            let token = token(&self.client.connection.open()?, self.ttl.as_deref())?;
            let header = format!("{}: {}\n", token.header, token.token);
            output.show(&token.json, |_| header)?;
            if output.is_human_readable() {
                let expires = &token.expires;
                note(&format!("the token is valid until {expires}"));
            }
            return Ok(());
        }
        let mut explain_request = self.explain_request()?;
        if self.send {
            send::check(&explain_request)?;
        }
        let api = self.client.connection.open()?;
        let response = api.call(&EXPLAIN.line_with_path(&[]), Some(&json!(explain_request)))?;
        let hint =
            "for example: dgate explain POST https://shop.example.com/cart -H 'accept: text/html'";
        let mut explanation = parse_response(response, "explain", hint)?;
        let mut timings = String::new();
        if self.send {
            let token = token(&api, Some("1m"))?;
            let ca_cert = self.client.connection.ca_cert.as_deref();
            let header = (token.header.as_str(), token.token.as_str());
            let trace = RequestTrace::start(&api, &mut explain_request);
            let mut sent = send::send(&explain_request, header, ca_cert, self.insecure)?;
            sent.trace = trace.and_then(RequestTrace::record);
            timings = sent.text();
            if let Some(fields) = explanation.as_object_mut() {
                fields.insert("sent".to_owned(), json!(sent));
            }
        }
        Ok(output.show(&explanation, |value: &Value| {
            as_message(tree::text)(value) + &timings
        })?)
    }

    fn explain_request(&self) -> Result<ExplainRequest, Failure> {
        let (method, url) = match &*self.request {
            [method, url] => (Some(method.to_ascii_uppercase()), url),
            [url] if !is_method(url) => (None, url),
            _ => {
                let hint = "for example: dgate explain POST https://shop.example.com/cart";
                return Err(Failure::usage("explain", "expected [METHOD] URL", hint));
            }
        };
        let mut headers: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for line in &self.headers {
            // The line is not quoted, because it may be a credential.
            let Some((name, value)) = line.split_once(':') else {
                let hint = "for example: -H 'accept: text/html'";
                return Err(Failure::usage("--header", "expected NAME: VALUE", hint));
            };
            let values = headers.entry(name.trim().to_ascii_lowercase()).or_default();
            values.push(value.trim().to_owned());
        }
        Ok(ExplainRequest {
            method,
            url: url.clone(),
            headers: headers
                .into_iter()
                .map(|(name, values)| (name, HeaderValues::Several(values)))
                .collect(),
            client_ip: self.client_ip.map(|ip| ip.to_string()),
        })
    }
}

/// Whether a lone argument is an HTTP method rather than a host.
fn is_method(word: &str) -> bool {
    let methods = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
    methods
        .iter()
        .any(|method| method.eq_ignore_ascii_case(word))
}

fn token(api: &Api, ttl: Option<&str>) -> Result<WithRawJson<DebugToken>, Failure> {
    let mut line = DEBUG_TOKEN.line_with_path(&[]);
    if let Some(ttl) = ttl {
        line = line.with_parameter("ttl", ttl);
    }
    let hint = "--ttl takes a duration from 1s to 1h, such as 10m";
    WithRawJson::new(parse_response(api.call(&line, None)?, "debug token", hint)?)
}

/// Parses a response body. The gateway validates the arguments, so 400 and 422 are reported as
/// usage errors with `hint`.
fn parse_response(response: ApiResponse, operation: &str, hint: &str) -> Result<Value, Failure> {
    if matches!(response.status.as_u16(), 400 | 422) {
        let problem: Problem = serde_json::from_str(&response.text()).unwrap_or_default();
        let detail = match problem.errors.first() {
            Some(error) => &error.detail,
            None => &problem.detail,
        };
        if !detail.is_empty() {
            return Err(Failure::usage(operation, detail, hint));
        }
    }
    response.or_fail(operation, "`dgate healthcheck` checks the gateway")
}
