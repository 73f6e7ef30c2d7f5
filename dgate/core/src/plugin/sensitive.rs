//! [`Sensitive`], which marks a plugin configuration field for redaction.

use super::FieldError;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::borrow::Cow;
use std::cell::Cell;
use std::fmt;

thread_local! {
    /// Set while a configuration is parsed whose secrets the gateway has resolved.
    static IS_RESOLVED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `parse` for a configured entry, in which `${secret:` can only be part of a value.
pub(crate) fn with_resolved_secrets<T>(parse: impl FnOnce() -> T) -> T {
    let outer = IS_RESOLVED.replace(true);
    let parsed = parse();
    IS_RESOLVED.set(outer);
    parsed
}

/// Checks a value of a [layer](super::Setup::is_layer), in which nothing resolves `${secret:NAME}`.
/// A [`Sensitive`] value is checked already, as is what the configuration's `Debug` output shows.
///
/// # Errors
/// Returns an error at `pointer` if `text` refers to a secret.
pub fn reject_secret_reference(pointer: &str, text: &str) -> Result<(), FieldError> {
    if text.contains("${secret:") {
        let detail = "a layer cannot resolve `${secret:…}`: list the plugin in the route's `plugins` with `RouteMatch::plugin`, or pass the value itself";
        return Err(FieldError::new(pointer, detail));
    }
    Ok(())
}

/// A plugin configuration value, such as a password, that the gateway always redacts.
///
/// The Admin API, exports and logs show `<hidden>` instead, and writing `<hidden>` back preserves
/// the stored value. References such as `${secret:NAME}` remain visible. The type can be nested at
/// any depth in options, lists, maps and enums.
///
/// ```
/// use dgate_core::plugin::Sensitive;
///
/// #[derive(Debug, serde::Deserialize, schemars::JsonSchema)]
/// struct SignConfig {
///     key: Sensitive<String>,
///     /// A field can also keep its type.
///     #[schemars(with = "Option<Sensitive<String>>")]
///     older_key: Option<String>,
/// }
///
/// let config: SignConfig = serde_json::from_str(r#"{"key": "hush"}"#).unwrap();
/// assert_eq!(config.key.expose(), "hush");
/// assert!(!format!("{config:?}").contains("hush"));
/// ```
///
/// The field is marked `writeOnly` in the JSON Schema, and is encrypted on disk. If a write
/// contains `<hidden>` but no value is stored, the gateway rejects the write. Outside a
/// configured entry, a value with `${secret:NAME}` fails to deserialize.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Sensitive<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Sensitive<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if IS_RESOLVED.get() {
            return T::deserialize(deserializer).map(Self);
        }
        // The reference's own text would otherwise become a valid credential.
        let value = Value::deserialize(deserializer)?;
        reject_secret_reference("", &value.to_string()).map_err(D::Error::custom)?;
        T::deserialize(value).map(Self).map_err(D::Error::custom)
    }
}

impl<T> Sensitive<T> {
    /// Marks a value as sensitive.
    ///
    /// # Errors
    /// Fails if the value contains `${secret:NAME}`, which only a configured entry resolves.
    pub fn new(value: T) -> Result<Self, FieldError>
    where
        T: Serialize,
    {
        let text = serde_json::to_string(&value);
        let text = text.map_err(|error| FieldError::new("", error.to_string()))?;
        reject_secret_reference("", &text)?;
        Ok(Self(value))
    }

    /// Returns a reference to the unredacted value.
    pub fn expose(&self) -> &T {
        &self.0
    }

    /// Consumes the wrapper and returns the unredacted value.
    pub fn into_inner(self) -> T {
        self.0
    }
}

impl<T> fmt::Debug for Sensitive<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sensitive(…)")
    }
}

impl<T: JsonSchema> JsonSchema for Sensitive<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Sensitive_{}", T::schema_name()).into()
    }

    fn schema_id() -> Cow<'static, str> {
        format!("dgate::Sensitive<{}>", T::schema_id()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = generator.subschema_for::<T>();
        schema.insert("writeOnly".to_owned(), true.into());
        schema
    }
}
