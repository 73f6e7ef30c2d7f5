//! Reads an nginx snippet that only changes headers or tunes nginx, such as
//! `more_set_headers "X-Frame-Options: DENY";`. Any other directive is an error, because it may
//! restrict access.

use dgate_cli::translate::nginx::{HARMLESS, SETTINGS, WITHOUT_EFFECT, is_listed, milliseconds};
use http::{HeaderName, HeaderValue};
use std::iter::Peekable;
use std::str::Chars;

/// The statuses to which `add_header` applies without `always`.
const ADD_HEADER_STATUSES: [u16; 10] = [200, 201, 204, 206, 301, 302, 303, 304, 307, 308];

/// Header changes are limited because each one can add a plugin to every route.
const MAX_CHANGES: usize = 100;

/// Tuning directives that the shared lists omit, because `dgate import` translates them.
const TUNING: &str = "client_max_body_size default_type error_page expires grpc_connect_timeout \
    grpc_next_upstream* grpc_pass_header grpc_read_timeout gzip \
    large_client_header_buffers proxy_cache* proxy_connect_timeout proxy_cookie_* proxy_intercept_errors \
    proxy_next_upstream proxy_no_cache proxy_read_timeout proxy_redirect \
    proxy_ssl_server_name proxy_ssl_session_reuse sub_filter";

#[derive(Default)]
pub(super) struct Snippet {
    pub(super) headers: Vec<HeaderChange>,
    pub(super) tuning: Vec<TuningDirective>,
}

/// A directive that does not restrict access, such as a timeout.
pub(super) struct TuningDirective {
    pub(super) name: String,
    pub(super) value: String,
}

impl TuningDirective {
    fn from_words(words: &[String]) -> Option<Self> {
        let (name, arguments) = words.split_first()?;
        let is_tuning = [TUNING, WITHOUT_EFFECT, SETTINGS, HARMLESS]
            .iter()
            .any(|list| is_listed(list, name));
        // A block does not end with `;`, so its words can include another directive, as in
        // `types { } deny all;`.
        let has_block = words.iter().any(|word| word.contains(['{', '}']));
        (is_tuning && !has_block).then(|| Self {
            name: name.clone(),
            value: arguments.join(" "),
        })
    }
}

/// The stage at which a header is changed, in nginx's processing order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    /// `more_set_input_headers`, which runs before authentication.
    Input,
    /// `proxy_set_header`.
    ToBackend,
    /// `proxy_hide_header`.
    FromBackend,
    /// `more_set_headers`.
    SetOutput,
    /// `add_header`.
    AppendOutput,
}

#[derive(Clone, Debug)]
pub(super) struct HeaderChange {
    pub(super) stage: Stage,
    pub(super) name: HeaderName,
    /// The value, which may contain nginx variables. An empty value removes the header.
    pub(super) value: String,
    /// The response statuses to match. An empty list matches all statuses.
    pub(super) statuses: Vec<u16>,
    /// The content types to match. An empty list matches all types.
    pub(super) content_types: Vec<String>,
}

impl HeaderChange {
    pub(super) fn new(stage: Stage, name: &str, value: &str) -> Result<Self, String> {
        // A long policy is often written on several lines.
        let value = Vec::from_iter(value.trim().lines().map(str::trim)).join(" ");
        HeaderValue::from_bytes(value.as_bytes())
            .map_err(|_| format!("the value of `{name}` is invalid"))?;
        Ok(Self {
            stage,
            name: name
                .trim()
                .trim_end_matches(':')
                .parse()
                .map_err(|_| format!("`{name}` is not a valid header name"))?,
            value,
            statuses: Vec::new(),
            content_types: Vec::new(),
        })
    }
}

pub(super) fn parse(text: &str) -> Result<Snippet, String> {
    let mut snippet = Snippet::default();
    let mut words = Vec::new();
    let mut rest = text.chars().peekable();
    while let Some(first) = rest.next() {
        match first {
            '#' => while rest.next_if(|next| *next != '\n').is_some() {},
            ';' => {
                if let Some(change) = read_expires(&words) {
                    snippet.headers.push(change);
                } else if let Some(directive) = TuningDirective::from_words(&words) {
                    snippet.tuning.push(directive);
                } else {
                    snippet.headers.extend(read_directive(&words)?);
                }
                words.clear();
            }
            _ if first.is_ascii_whitespace() => {}
            _ => words.push(read_word(first, &mut rest)?),
        }
    }
    if let Some(name) = words.first() {
        return Err(format!("`{name}` does not end with `;`"));
    }
    if snippet.headers.len() > MAX_CHANGES {
        return Err(format!("it changes more than {MAX_CHANGES} headers"));
    }
    Ok(snippet)
}

fn read_word(first: char, rest: &mut Peekable<Chars<'_>>) -> Result<String, String> {
    let is_quoted = matches!(first, '"' | '\'');
    let mut word = if is_quoted {
        String::new()
    } else {
        first.to_string()
    };
    while let Some(character) =
        rest.next_if(|next| is_quoted || !(next.is_ascii_whitespace() || *next == ';'))
    {
        match character {
            '\\' => word.push(
                rest.next_if(|next| matches!(next, '"' | '\'' | '\\'))
                    .unwrap_or('\\'),
            ),
            _ if is_quoted && character == first => return Ok(word),
            _ => word.push(character),
        }
    }
    if is_quoted {
        return Err("a quote is not closed".to_owned());
    }
    Ok(word)
}

/// Reads `expires` with a fixed time as the `Cache-Control` that it sets, which takes precedence
/// over `Expires`.
fn read_expires(words: &[String]) -> Option<HeaderChange> {
    const TEN_YEARS: u64 = 10 * 365 * 24 * 3600;
    let [name, time] = words else { return None };
    let value = match time.as_str() {
        _ if name != "expires" => return None,
        "max" => format!("max-age={TEN_YEARS}"),
        time if time == "epoch" || time.starts_with('-') => "no-cache".to_owned(),
        time => format!(
            "max-age={}",
            milliseconds(time.trim_start_matches('+'))? / 1000
        ),
    };
    Some(HeaderChange {
        statuses: ADD_HEADER_STATUSES.into(),
        ..HeaderChange::new(Stage::SetOutput, "Cache-Control", &value).ok()?
    })
}

fn read_directive(words: &[String]) -> Result<Vec<HeaderChange>, String> {
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let change = match words.as_slice() {
        [] | ["add_header", _, ""] | ["add_header", _, "", "always"] => return Ok(Vec::new()),
        ["proxy_set_header" | "grpc_set_header", name, value] => {
            HeaderChange::new(Stage::ToBackend, name, value)?
        }
        ["proxy_hide_header" | "grpc_hide_header", name] => {
            HeaderChange::new(Stage::FromBackend, name, "")?
        }
        ["add_header", name, value, "always"] => {
            HeaderChange::new(Stage::AppendOutput, name, value)?
        }
        ["add_header", name, value] => HeaderChange {
            statuses: ADD_HEADER_STATUSES.into(),
            ..HeaderChange::new(Stage::AppendOutput, name, value)?
        },
        [
            name @ ("more_set_headers" | "more_clear_headers"),
            arguments @ ..,
        ] => return read_list(name, Stage::SetOutput, arguments),
        [
            name @ ("more_set_input_headers" | "more_clear_input_headers"),
            arguments @ ..,
        ] => return read_list(name, Stage::Input, arguments),
        ["rewrite", ..] => {
            return Err(
                "its `rewrite` directive is not supported (use the `rewrite-target` annotation)"
                    .to_owned(),
            );
        }
        [name, ..] => return Err(format!("its `{name}` is not a plain change of a header")),
    };
    Ok(vec![change])
}

/// Reads the arguments of a directive of the module headers-more:
/// `[-s STATUSES] [-t TYPES] "NAME: VALUE"…`.
fn read_list(
    directive: &str,
    mut stage: Stage,
    arguments: &[&str],
) -> Result<Vec<HeaderChange>, String> {
    let mut statuses = Vec::new();
    let mut content_types = Vec::new();
    let mut lines = Vec::new();
    let is_output = stage != Stage::Input;
    let mut arguments = arguments.iter().copied();
    while let Some(argument) = arguments.next() {
        match argument {
            "-a" if is_output => stage = Stage::AppendOutput,
            "-s" if is_output => {
                for status in arguments.next().unwrap_or_default().split_whitespace() {
                    statuses.push(
                        status
                            .parse()
                            .map_err(|_| format!("`{status}` is not a status"))?,
                    );
                }
            }
            "-t" if is_output => content_types.extend(
                arguments
                    .next()
                    .unwrap_or_default()
                    .split_whitespace()
                    .map(str::to_owned),
            ),
            _ if argument.starts_with('-') => {
                return Err(format!("`{directive} {argument}` is not supported"));
            }
            _ => lines.push(argument),
        }
    }
    let mut changes = Vec::new();
    for line in lines {
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        if name.contains('*') && !is_output {
            return Err(format!("the wildcard `{name}` is not supported"));
        }
        let value = if directive.contains("clear") {
            ""
        } else {
            value
        };
        changes.push(HeaderChange {
            statuses: statuses.clone(),
            content_types: content_types.clone(),
            ..HeaderChange::new(stage, name, value)?
        });
    }
    Ok(changes)
}
