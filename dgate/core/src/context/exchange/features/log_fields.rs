//! Custom access log fields, which modules and plugins set on an exchange.

use crate::exchange::Exchange;
use crate::secrets::{self, Scope};
use parking_lot::Mutex;
use serde_json::Value;

/// Maximum number of custom fields in one record.
const MAX_FIELDS: usize = 32;
const MAX_NAME_BYTES: usize = 64;
/// Longer strings are truncated rather than rejected, because a client may control their length.
const MAX_TEXT_BYTES: usize = 1024;

/// The built-in log field names, with `.` replaced by `_` as in the output of `dgate logs`.
const RESERVED: [&str; 49] = [
    "attempt",
    "bytes",
    "cache",
    "cause",
    "client",
    "connection",
    "consumer",
    "endpoint",
    "error",
    "error_detail",
    "error_kind",
    "exchange_id",
    "failed_in",
    "fields",
    "grpc_status",
    "host",
    "kind",
    "latency_ms",
    "level",
    "message",
    "method",
    "module",
    "namespace",
    "path",
    "peer",
    "protocol",
    "referer",
    "request_bytes",
    "responded_by",
    "revision",
    "rollout",
    "route",
    "scheme",
    "service",
    "severity",
    "span_id",
    "status",
    "target",
    "time",
    "timestamp",
    "timing",
    "tokens_cached",
    "tokens_estimated",
    "tokens_input",
    "tokens_output",
    "trace_id",
    "upload_ms",
    "upstream_ms",
    "user_agent",
];

/// Field names and their values, which are strings, numbers or booleans.
pub(crate) type LogFields = Vec<(Box<str>, Value)>;

/// The fields that were added to a request's access log record.
#[derive(Default)]
pub struct CustomFields(Mutex<LogFields>);

/// The error returned when a custom field cannot be added to the access log record.
#[non_exhaustive]
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogFieldError {
    /// The field name is not a valid identifier.
    #[error(
        "the name must start with a letter and contain at most {MAX_NAME_BYTES} letters, digits or `_`"
    )]
    InvalidName,
    /// The name is reserved for one of the gateway's own log fields.
    #[error("the access log already has a field of this name: choose another one")]
    Reserved,
    /// The record already has the maximum number of custom fields.
    #[error("a request can add at most {MAX_FIELDS} fields to the access log")]
    TooMany,
}

/// # Access log fields
impl Exchange {
    /// Sets a custom field in the access log record, or removes the field if the value is `null`.
    /// Arrays and objects are serialized to strings, because log records are flat.
    ///
    /// # Errors
    /// Fails if the name is invalid or reserved, or if the record has too many fields.
    pub fn set_log_field(&self, name: &str, value: Value) -> Result<(), LogFieldError> {
        check_name(name)?;
        let value = CustomFields::redact_before_truncation(self, value);
        let fields = &mut *self.slots().get_or_default::<CustomFields>().0.lock();
        let is_new = fields.iter().all(|(field_name, _)| **field_name != *name);
        if is_new && !value.is_null() && fields.len() >= MAX_FIELDS {
            return Err(LogFieldError::TooMany);
        }
        set(fields, name, value);
        Ok(())
    }

    /// Returns the value of a custom field in the access log record.
    pub fn log_field(&self, name: &str) -> Option<Value> {
        let fields = self.slots().get::<CustomFields>()?.0.lock();
        let (_, value) = fields
            .iter()
            .find(|(field_name, _)| **field_name == *name)?;
        Some(value.clone())
    }
}

impl CustomFields {
    /// Sets one of the gateway's own fields, whose name is not validated.
    pub(super) fn set(ctx: &Exchange, name: &str, value: Value) {
        set(
            &mut ctx.slots().get_or_default::<Self>().0.lock(),
            name,
            value,
        );
    }

    /// All fields that were added to the access record.
    #[inline]
    pub fn all(ctx: &Exchange) -> LogFields {
        match ctx.slots().get::<Self>() {
            Some(fields) => fields.0.lock().clone(),
            None => LogFields::new(),
        }
    }

    /// Redacts secrets in a value that will be truncated, because the logger cannot recognise a
    /// partial secret.
    fn redact_before_truncation(ctx: &Exchange, value: Value) -> Value {
        if !secrets::exist() {
            return value;
        }
        let mut text = match value {
            Value::String(text) => text,
            Value::Array(_) | Value::Object(_) => value.to_string(),
            _ => return value,
        };
        if text.len() > MAX_TEXT_BYTES {
            let namespace = ctx.namespace();
            let scope = Scope::from(namespace.as_deref()).without_global_plugins();
            secrets::hide_in(&mut text, scope);
        }
        Value::String(text)
    }
}

fn check_name(name: &str) -> Result<(), LogFieldError> {
    let is_identifier = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_identifier || name.len() > MAX_NAME_BYTES {
        return Err(LogFieldError::InvalidName);
    }
    if RESERVED.contains(&name) {
        return Err(LogFieldError::Reserved);
    }
    Ok(())
}

fn set(fields: &mut LogFields, name: &str, value: Value) {
    fields.retain(|(field_name, _)| **field_name != *name);
    let flat = match value {
        Value::Null => return,
        Value::Bool(_) | Value::Number(_) => value,
        Value::String(text) => truncated(&text),
        Value::Array(_) | Value::Object(_) => truncated(&value.to_string()),
    };
    fields.push((name.into(), flat));
}

fn truncated(text: &str) -> Value {
    if text.len() <= MAX_TEXT_BYTES {
        return text.into();
    }
    let start = &text[..text.floor_char_boundary(MAX_TEXT_BYTES)];
    format!("{start}…").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exchange::Client;
    use serde_json::json;

    #[test]
    fn values_are_flat_and_bounded() {
        let ctx = Exchange::new(Client::default());
        ctx.set_log_field("list", json!([1, "a"])).unwrap();
        ctx.set_log_field("long", "é".repeat(600).into()).unwrap();
        ctx.set_log_field("gone", json!(1)).unwrap();
        ctx.set_log_field("gone", Value::Null).unwrap();
        assert_eq!(ctx.log_field("list"), Some(json!(r#"[1,"a"]"#)));
        assert_eq!(ctx.log_field("long"), Some(json!("é".repeat(512) + "…")));
        assert_eq!(ctx.log_field("gone"), None);
    }

    #[test]
    fn code_cannot_forge_or_flood_a_record() {
        let ctx = Exchange::new(Client::default());
        let set = |name: &str| ctx.set_log_field(name, json!(true));
        for name in ["", "a b", "a.b", "a\"", "1a", &"a".repeat(65)] {
            assert_eq!(set(name), Err(LogFieldError::InvalidName), "{name}");
        }
        for name in ["namespace", "exchange_id", "tokens_input", "cause"] {
            assert_eq!(set(name), Err(LogFieldError::Reserved), "{name}");
        }
        for number in 0..MAX_FIELDS {
            set(&format!("f{number}")).unwrap();
        }
        assert_eq!(set("more"), Err(LogFieldError::TooMany));
        assert_eq!(set("f0"), Ok(()));
    }
}
