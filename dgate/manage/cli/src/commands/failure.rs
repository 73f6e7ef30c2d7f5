//! Error reporting for client commands. A failure prints `dgate: <operation>: <cause>`, one line
//! per detail, and a hint to stderr. With `-o json`, it is also written to stdout as [one line of
//! JSON](super::json_report).

use std::io;
use std::process::ExitCode;

use http::StatusCode;
use serde_json::Value;

use super::json_report;
use super::output::{OutputFormat, format_record, print, sanitize_lines};
use crate::INVALID;
use dgate_api::messages::{self, Referrer};
use dgate_model::config::joined::Mask;
use dgate_model::config::{Diagnostic, is_name, schema_at_with_items, steps, types};
use dgate_model::input::DiagnosticKind;
use dgate_model::resource::Kind;

/// The exit code that clap uses for usage errors.
pub(super) const USAGE: u8 = 2;

/// The hint if the response to a change was lost, so that its result is unknown.
pub(super) const UNCONFIRMED_HINT: &str =
    "the change may have been applied anyway: check with `dgate revisions` and `dgate get`";

/// The JSON error code for a change with an unknown result.
pub(super) const UNCONFIRMED: &str = "unconfirmed";

/// A failed command's error message, details, hint and exit code.
#[derive(Debug)]
pub struct Failure {
    text: String,
    lines: Vec<String>,
    hint: String,
    /// The exit code.
    code: u8,
    /// The `code` field in JSON output.
    name: Box<str>,
    /// Additional fields in JSON output.
    fields: Vec<(&'static str, Value)>,
    /// Whether a cluster has rejected the change because one of its nodes runs an older release.
    pub(super) has_older_node: bool,
}

impl Failure {
    pub fn new(
        operation: impl std::fmt::Display,
        cause: impl std::fmt::Display,
        hint: impl Into<String>,
    ) -> Self {
        Self {
            text: format!("{operation}: {cause}"),
            lines: Vec::new(),
            hint: hint.into(),
            code: 1,
            name: "failed".into(),
            fields: Vec::new(),
            has_older_node: false,
        }
    }

    /// Creates a failure for invalid arguments.
    pub fn usage(
        operation: impl std::fmt::Display,
        cause: impl std::fmt::Display,
        hint: &str,
    ) -> Self {
        Self {
            code: USAGE,
            ..Self::new(operation, cause, hint).with_code("usage")
        }
    }

    /// Creates a failure for invalid input files, with one line per error.
    pub(super) fn invalid(operation: impl std::fmt::Display, lines: Vec<String>) -> Self {
        let cause = match lines.len() {
            1 => "the input is invalid".to_owned(),
            n => format!("the input is invalid, {n} errors"),
        };
        Self {
            lines,
            code: INVALID,
            ..Self::new(operation, cause, "nothing was changed").with_code("invalid")
        }
    }

    /// Sets the `code` field in JSON output.
    pub(super) fn with_code(self, name: &str) -> Self {
        Self {
            name: name.into(),
            ..self
        }
    }

    /// Sets the detail lines.
    pub(super) fn with_details(self, lines: Vec<String>) -> Self {
        Self { lines, ..self }
    }

    /// Adds a field to the JSON output.
    pub(super) fn with_field(mut self, name: &'static str, value: Value) -> Self {
        self.fields.push((name, value));
        self
    }

    /// Redacts the summary with `hide`. Only the first hint is kept, because later hints repeat
    /// names from the errors.
    pub(super) fn hiding(self, hide: impl FnOnce(&str) -> String) -> Self {
        Self {
            text: hide(&self.text),
            hint: self.hint.lines().next().unwrap_or_default().to_owned(),
            ..self
        }
    }

    /// Returns the first line of the error message.
    pub(super) fn summary(&self) -> &str {
        &self.text
    }

    /// Replaces the hint.
    pub(super) fn with_hint(self, hint: &str) -> Self {
        Self {
            hint: hint.to_owned(),
            ..self
        }
    }

    /// Adds a second hint.
    pub(super) fn with_second_hint(mut self, hint: &str) -> Self {
        self.hint = format!("{}\nhint: {hint}", self.hint);
        self
    }

    /// Whether the failure is only a broken pipe on stdout.
    fn is_silent(&self) -> bool {
        self.code == 0
    }

    /// Like [`Self::report`], for a command with `--output`.
    pub(super) fn report_in(&self, form: OutputFormat) -> ExitCode {
        if form == OutputFormat::Json && !self.is_silent() {
            self.print_json();
        }
        self.report()
    }

    /// Prints the failure to stdout as a single JSON line, so that it can follow newline-delimited
    /// records.
    pub(crate) fn print_json(&self) {
        let mut json = json_report::document(&self.name, &self.text, &self.lines);
        json["hint"] = self.hint.replace("\nhint: ", "\n").into();
        for (name, value) in &self.fields {
            json[*name] = value.clone();
        }
        // Write errors can be ignored, because the failure is also printed to stderr.
        let _ = print(&format_record(&json, OutputFormat::Json));
    }

    /// Prints the failure and returns the exit code.
    pub fn report(&self) -> ExitCode {
        if self.is_silent() {
            return ExitCode::SUCCESS;
        }
        eprintln!("dgate: {}", sanitize_lines(&self.text));
        for line in &self.lines {
            eprintln!("{}", sanitize_lines(line));
        }
        if !self.hint.is_empty() {
            eprintln!("hint: {}", sanitize_lines(&self.hint));
        }
        ExitCode::from(self.code)
    }
}

/// Formats the failure on one line, for logging.
impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)?;
        let hint = self.hint.lines().next();
        for detail in self.lines.iter().map(|line| line.trim()).chain(hint) {
            write!(f, "; {detail}")?;
        }
        Ok(())
    }
}

impl From<io::Error> for Failure {
    /// An error while writing to stdout. If the reader has closed it (`| head`), that is not a
    /// failure.
    fn from(error: io::Error) -> Self {
        let mut failure = Self::new("stdout", &error, "cannot write the output");
        if error.kind() == io::ErrorKind::BrokenPipe {
            failure.code = 0;
        }
        failure
    }
}

/// Ignores a broken pipe on stdout, for commands that report their result through the exit code.
pub(super) fn ignore_closed_output(printed: io::Result<()>) -> Result<(), Failure> {
    match printed.map_err(Failure::from) {
        Err(failure) if !failure.is_silent() => Err(failure),
        _ => Ok(()),
    }
}

/// An error response of the Admin API: a problem document (RFC 9457), or another response.
#[derive(Debug)]
pub(crate) struct Problem {
    pub(super) status: StatusCode,
    code: String,
    detail: String,
    errors: Vec<Diagnostic>,
    referrers: Vec<Referrer>,
    /// The server setting that caused the rejection.
    setting: Option<String>,
    retry_after: Option<String>,
    /// Whether the request may have changed something.
    is_write: bool,
    pub(super) is_from_gateway: bool,
    /// Whether another server responded with success, or with a redirect such as to a login page.
    pub(super) is_from_other_server: bool,
}

impl Problem {
    pub(super) fn read(status: StatusCode, retry_after: Option<String>, body: &[u8]) -> Self {
        let document: messages::Problem = serde_json::from_slice(body).unwrap_or_default();
        let errors = document.errors.into_iter().map(Diagnostic::from);
        let mut detail = document.detail;
        if detail.is_empty() {
            detail = document.title;
        }
        if detail.is_empty() {
            detail = format!("the response is {status}");
        }
        Self {
            status,
            code: document.code,
            detail,
            errors: errors.collect(),
            referrers: document.referrers.unwrap_or_default(),
            setting: document.setting,
            retry_after,
            is_write: false,
            is_from_gateway: false,
            is_from_other_server: false,
        }
    }

    /// Adds whether the request was a write, and whether the response came from a gateway.
    pub(super) fn with_context(mut self, is_write: bool, from_gateway: bool) -> Self {
        self.is_write = is_write;
        self.is_from_gateway = from_gateway;
        self.is_from_other_server =
            (self.status.is_success() || self.status.is_redirection()) && !from_gateway;
        if self.is_from_other_server {
            self.detail = format!("the response is {}, but not from a gateway", self.status);
        }
        self
    }

    /// A proxy in between timed out, or the gateway failed. The change may have been applied.
    fn may_have_been_applied(&self) -> bool {
        let was_rejected = matches!(self.status.as_u16(), 503 | 507) && !self.code.is_empty();
        self.is_write && self.status.is_server_error() && !was_rejected
    }

    /// Whether the same request may succeed soon, for example after an election.
    pub(super) fn is_temporary(&self) -> bool {
        match self.status {
            StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => true,
            StatusCode::SERVICE_UNAVAILABLE => self.code != "storage_unavailable",
            _ => false,
        }
    }

    /// Whether the change is above `admin.max_body`, or above the limit of a cluster.
    pub(super) fn is_too_large(&self) -> bool {
        self.status == StatusCode::PAYLOAD_TOO_LARGE
            || self.has_error(&DiagnosticKind::ChangeTooLarge)
    }

    /// Whether one of the input errors is of this kind.
    pub(super) fn has_error(&self, kind: &DiagnosticKind) -> bool {
        self.errors.iter().any(|error| error.kind == *kind)
    }

    /// Whether the gateway does not support the endpoint.
    pub(super) fn is_unsupported_endpoint(&self) -> bool {
        self.status == StatusCode::METHOD_NOT_ALLOWED
            || self.status == StatusCode::NOT_FOUND && self.code != "not_found"
    }

    /// Whether the problem has this code.
    pub(super) fn has_code(&self, code: &str) -> bool {
        self.code == code
    }

    /// Returns the `code` field for JSON output.
    fn name(&self) -> &str {
        match self.code.as_str() {
            _ if self.is_from_other_server => "not_a_gateway",
            _ if self.may_have_been_applied() => UNCONFIRMED,
            "" => "failed",
            code => code,
        }
    }

    /// Whether other resources refer to the resource to be deleted, or belong to it.
    pub(super) fn is_referenced(&self) -> bool {
        !self.referrers.is_empty()
    }

    /// Whether an error is about a string in `body` where `schema` requires a map or a list.
    pub(super) fn expects_map_or_list(&self, body: &Value, schema: &Value) -> bool {
        let is_mismatch = |error: &Diagnostic| {
            let path: Vec<_> = steps(&error.pointer).collect();
            let Some(field) = schema_at_with_items(schema, &path) else {
                return false;
            };
            let accepted = types(field, schema);
            body.pointer(&error.pointer).is_some_and(Value::is_string)
                && !accepted.contains("string")
                && (accepted.contains("object") || accepted.contains("array"))
        };
        self.errors.iter().any(is_mismatch)
    }

    /// Whether there is an error in the value of this field.
    pub(super) fn has_field_error(&self, field: &str) -> bool {
        let pointer = dgate_model::config::join("", field);
        self.errors.iter().any(|e| e.pointer == pointer)
    }

    /// Whether there are errors, and all of them are in the part of the request at this JSON
    /// pointer.
    pub(super) fn has_errors_only_under(&self, pointer: &str) -> bool {
        !self.errors.is_empty() && self.errors.iter().all(|e| e.pointer.starts_with(pointer))
    }

    /// Makes the errors' JSON pointers relative to `pointer`.
    pub(super) fn relative_to(mut self, pointer: &str) -> Self {
        for error in &mut self.errors {
            if let Some(rest) = error.pointer.strip_prefix(pointer) {
                error.pointer = rest.to_owned();
            }
        }
        self
    }

    /// Hides the values of variables in the messages.
    pub(super) fn masked(mut self, mask: &Mask) -> Self {
        self.detail = mask.text(&self.detail);
        for error in &mut self.errors {
            error.detail = mask.text(&error.detail);
        }
        self
    }

    /// Whether resources conflict with each other, such as two routes that match the same requests.
    pub(super) fn is_resource_conflict(&self) -> bool {
        self.status == StatusCode::CONFLICT && self.referrers.is_empty() && !self.errors.is_empty()
    }

    /// Returns a hint for errors that are common to all commands.
    fn hint(&self) -> Option<String> {
        let retry_hint = match &self.retry_after {
            Some(seconds) => format!("try again in {seconds} s; `dgate healthcheck` shows more"),
            None => "try again; `dgate healthcheck` shows more".to_owned(),
        };
        let hint = match self.status {
            _ if self.is_from_other_server => {
                "--admin or DGATE_ADMIN_API must be the address of a gateway's Admin API; is there a login page in front of it?"
            }
            _ if self.may_have_been_applied() => UNCONFIRMED_HINT,
            StatusCode::UNAUTHORIZED => {
                "use --auth USER:PASSWORD or --key KEY (DGATE_ADMIN_AUTH, DGATE_ADMIN_KEY); if you did, the credentials are wrong"
            }
            StatusCode::FORBIDDEN if self.code == "cross_origin" => {
                "without admin.auth, the host in --admin must be an IP address or localhost"
            }
            StatusCode::FORBIDDEN if self.has_code("forbidden") && self.setting.is_none() => {
                let effect = if self.is_write {
                    "nothing was changed; "
                } else {
                    ""
                };
                return Some(format!(
                    "{effect}admin.auth in the gateway's configuration sets the role, namespaces and hosts of these credentials"
                ));
            }
            StatusCode::FORBIDDEN => {
                "this Admin API rejects the request: see admin.allow and admin.watch_only in the gateway's configuration"
            }
            StatusCode::PAYLOAD_TOO_LARGE => {
                "increase the gateway's admin.max_body (DGATE_ADMIN__MAX_BODY), and check the body limit of any proxy in front of it"
            }
            StatusCode::SERVICE_UNAVAILABLE if self.code == "no_quorum" => {
                "`dgate cluster status` shows the nodes and their problems"
            }
            StatusCode::SERVICE_UNAVAILABLE => &retry_hint,
            StatusCode::CONFLICT if !self.referrers.is_empty() => {
                "delete these first, or change them; --cascade deletes a namespace with everything in it, or a collection with its documents"
            }
            _ if self.is_unsupported_endpoint() => {
                "is --admin the address of a gateway's Admin API, and does its version support this request?"
            }
            _ => return None,
        };
        Some(hint.to_owned())
    }

    fn exit_code(&self) -> u8 {
        match self.status {
            StatusCode::UNPROCESSABLE_ENTITY | StatusCode::BAD_REQUEST => INVALID,
            // A conflict between resources is an input error. Other 409 responses, such as for a
            // concurrent modification, are ordinary failures.
            _ if self.is_resource_conflict() => INVALID,
            _ => 1,
        }
    }

    /// Converts the problem to a command failure. `hint` is the fallback hint, and `format_error`
    /// formats each error.
    pub(crate) fn into_failure(
        self,
        operation: impl std::fmt::Display,
        hint: impl Into<String>,
        format_error: impl Fn(&Diagnostic) -> String,
    ) -> Failure {
        let mut hint = self.hint().unwrap_or_else(|| hint.into());
        let code = self.exit_code();
        let mut missing = self.errors.iter().filter_map(creation_hint);
        if let Some((kind, creation_hint)) = missing.next()
            && !hint.is_empty()
            && !hint.contains(&format!("dgate put {kind}"))
        {
            hint = format!("{hint}\nhint: {creation_hint}");
        }
        let mut lines: Vec<_> = self.errors.iter().map(format_error).collect();
        // Does not repeat names that the message already contains.
        for Referrer { kind, key } in &self.referrers {
            if !self.detail.contains(key.as_str()) {
                lines.push(format!("  {kind} {key}"));
            }
        }
        Failure {
            lines,
            code,
            has_older_node: self.has_error(&DiagnosticKind::OlderNode),
            ..Failure::new(operation, &self.detail, hint).with_code(self.name())
        }
    }
}

/// If an error is about a missing resource, returns the resource's kind and the command that creates
/// the resource.
fn creation_hint(error: &Diagnostic) -> Option<(Kind, String)> {
    let DiagnosticKind::MissingResource(missing) = &error.kind else {
        return None;
    };
    if !missing.key.splitn(2, '/').all(is_name) {
        return None;
    }
    let kind = Kind::parse(&missing.kind)?;
    let fields = match kind {
        Kind::Service => " urls=URL",
        Kind::Module => " source=@FILE",
        Kind::Secret => " data=@FILE",
        Kind::Namespace | Kind::Collection | Kind::Consumer => "",
        _ => return None,
    };
    let name = missing.key.strip_prefix("default/").unwrap_or(&missing.key);
    let hint = format!("`dgate put {kind} {name}{fields}` creates the {kind}");
    Some((kind, hint))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_model::resource::MissingResource;

    #[test]
    fn converts_problems_to_failures_with_exit_codes() {
        let body = br#"{"detail": "the input is invalid", "code": "invalid", "errors": [{"pointer": "/urls", "detail": "wrong"}]}"#;
        let problem = Problem::read(StatusCode::UNPROCESSABLE_ENTITY, None, body);
        let failure = problem.into_failure("put service x", "do better", |d| d.to_string());
        assert_eq!(failure.text, "put service x: the input is invalid");
        assert_eq!(failure.lines, ["wrong (at /urls)"]);
        assert_eq!((failure.hint.as_str(), failure.code), ("do better", 78));
    }

    #[test]
    fn suggests_the_command_that_creates_a_missing_resource() {
        for (kind, namespace, name, command) in [
            (Kind::Service, "default", "cart", "service cart urls=URL"),
            (Kind::Secret, "shop", "key", "secret shop/key data=@FILE"),
            (Kind::Namespace, "shop", "shop", "namespace shop"),
        ] {
            let error = MissingResource::new(kind, namespace, name).at("");
            let hint = format!("`dgate put {command}` creates the {kind}");
            assert_eq!(creation_hint(&error), Some((kind, hint)));
        }
    }

    #[test]
    fn recognizes_a_large_change_by_its_code() {
        for (error, is_too_large) in [
            (r#"{"detail": "x", "code": "change_too_large"}"#, true),
            (r#"{"detail": "x", "code": "from_a_later_release"}"#, false),
        ] {
            let body = format!(r#"{{"errors": [{error}]}}"#);
            let problem = Problem::read(StatusCode::UNPROCESSABLE_ENTITY, None, body.as_bytes());
            assert_eq!(problem.is_too_large(), is_too_large, "{error}");
        }
    }

    #[test]
    fn other_responses_report_their_status() {
        let problem = Problem::read(StatusCode::NOT_FOUND, None, b"<html>");
        let failure = problem.into_failure("stats", "", |d| d.to_string());
        assert_eq!(failure.text, "stats: the response is 404 Not Found");
        assert!(failure.hint.contains("--admin"), "{failure:?}");
        assert_eq!(failure.code, 1);
    }

    #[test]
    fn closed_output_is_not_a_failure() {
        let failure = Failure::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(failure.code, 0);
    }
}
