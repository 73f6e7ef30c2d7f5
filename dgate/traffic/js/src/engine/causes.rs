//! Formats nested errors for the log: `cause`, the `errors` of an `AggregateError`, and both parts
//! of a `SuppressedError`. The labels match `console` output:
//!
//! ```text
//!   [cause]: AggregateError: all warehouses are unavailable
//!       at reserve (stock.ts:9:11)
//!     [errors][0]: TypeError: fetch: GET https://north.example: connection refused
//!         at query (stock.ts:2:10)
//! ```
//!
//! Other properties are omitted, because errors from HTTP clients contain request credentials.

use super::text::{Text, coerced};
use super::vm::Vm;
use crate::engine::invoke::Invoke;
use rquickjs::{FromJs, Function, Object, Result, Value};
use std::fmt::Write;

/// Maximum number of nested errors. Together with the next two limits, this usually keeps the
/// output within one log record.
const MAX_ERRORS: usize = 16;
const MAX_MESSAGE_BYTES: usize = 500;
const MAX_FRAMES: usize = 3;
/// Maximum number of items shown from one `errors` array, which leaves room for their own causes.
const MAX_LISTED: u32 = 8;

/// Formats the errors nested in `error`, starting each line with a newline. Returns an empty string
/// if there are none.
pub(super) fn describe<'js>(vm: &Vm<'js>, error: &Object<'js>) -> String {
    let mut causes = Causes {
        vm,
        path: Vec::new(),
        count: 0,
        text: String::new(),
    };
    causes.add_inner_errors(error);
    causes.text
}

/// Reads a property. Returns `None` if it has the wrong type or its getter throws.
pub(super) fn property<'js, T: FromJs<'js>>(object: &Object<'js>, name: &str) -> Option<T> {
    let found = object.get(name);
    drop(object.ctx().catch());
    found.ok()
}

/// Redacts and then truncates a string. The order matters, because a truncated secret would not be
/// recognized.
pub(super) fn redact_and_truncate(vm: &Vm<'_>, text: &str, max_bytes: usize) -> String {
    let text = vm.without_secrets(text).into_owned();
    let (start, rest) = text.split_at(text.floor_char_boundary(max_bytes));
    if rest.is_empty() {
        return text;
    }
    format!("{start}… ({} bytes more)", rest.len())
}

/// Accumulates the output. Write errors are ignored, because writing to a `String` cannot fail.
struct Causes<'a, 'js> {
    vm: &'a Vm<'js>,
    /// The ancestors of the current error, for indentation and cycle detection.
    path: Vec<Object<'js>>,
    count: usize,
    text: String,
}

impl<'js> Causes<'_, 'js> {
    fn add_inner_errors(&mut self, error: &Object<'js>) {
        self.path.push(error.clone());
        self.add("[cause]", property(error, "cause"));
        if let Some(suppressed) = property::<Value>(error, "suppressed")
            && !suppressed.is_undefined()
        {
            self.add("[error]", property(error, "error"));
            self.add("[suppressed]", Some(suppressed));
        }
        if let Some(errors) = property::<Object>(error, "errors")
            && errors.is_array()
        {
            self.add_list(&errors);
        }
        self.path.pop();
    }

    fn add_list(&mut self, errors: &Object<'js>) {
        let length: u32 = property(errors, "length").unwrap_or_default();
        for index in 0..length.min(MAX_LISTED) {
            let item = property(errors, &index.to_string());
            self.add(&format!("[errors][{index}]"), item);
        }
        if length > MAX_LISTED && self.count <= MAX_ERRORS {
            self.add_lines(&format!("… {} more errors", length - MAX_LISTED));
        }
    }

    fn add(&mut self, label: &str, value: Option<Value<'js>>) {
        let Some(value) = value.filter(|value| !value.is_undefined()) else {
            return;
        };
        self.count += 1;
        if self.count > MAX_ERRORS {
            if self.count == MAX_ERRORS + 1 {
                self.add_lines("… further errors omitted");
            }
            return;
        }
        let Some(error) = value.as_object().filter(|object| is_error(object)) else {
            let text = redact_and_truncate(self.vm, &self.inspected(&value), MAX_MESSAGE_BYTES);
            self.add_lines(&format!("{label}: {text}"));
            return;
        };
        if self.path.contains(error) {
            self.add_lines(&format!("{label}: [Circular]"));
            return;
        }
        self.add_lines(&format!("{label}: {}", self.head_and_frames(error)));
        self.add_inner_errors(error);
    }

    fn add_lines(&mut self, text: &str) {
        let indent = 2 * self.path.len();
        for line in text.lines() {
            _ = write!(self.text, "\n{:indent$}{line}", "");
        }
    }

    fn head_and_frames(&self, error: &Object<'js>) -> String {
        let field = |name| property(error, name).map_or_else(String::new, |Text(text)| text);
        let message = field("message");
        let mut head = field("name");
        if !message.is_empty() {
            let hint = self.vm.missing_members.hint(&message, &self.vm.maps);
            _ = write!(head, ": {message}{hint}");
        }
        let mut text = redact_and_truncate(self.vm, &head, MAX_MESSAGE_BYTES);
        let stack = self.vm.maps.stack(strip_message(&field("stack"), &message));
        for frame in stack.lines().take(MAX_FRAMES) {
            _ = write!(text, "\n{frame}");
        }
        text
    }

    /// Formats a non-error value as `console` would.
    fn inspected(&self, value: &Value<'js>) -> String {
        let inspect = || -> Result<String> {
            if !value.is_object() {
                return coerced(value.ctx(), value);
            }
            let load = self.vm.glue()?.load.clone();
            let console: Object = load.invoke(("dgate:console",))?;
            let inspect: Function = console.get("inspect")?;
            inspect.invoke((value.clone(), 1)).map(|Text(text)| text)
        };
        let text = inspect();
        drop(value.ctx().catch());
        text.unwrap_or_else(|_| value.type_name().to_owned())
    }
}

/// Also accepts any object with a `stack`, because `DOMException` and errors from older packages
/// are not native errors.
fn is_error(object: &Object<'_>) -> bool {
    object.is_error() || property::<Text>(object, "stack").is_some()
}

/// Strips a multiline message from the start of a stack trace, because the message may quote
/// another error's frames.
pub(super) fn strip_message<'a>(stack: &'a str, message: &str) -> &'a str {
    match stack.split_once(message) {
        Some((_, frames)) if message.contains('\n') => frames,
        _ => stack,
    }
}
