//! [`Sensitive`], which marks a plugin configuration field for redaction.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Deserialize;
use std::borrow::Cow;
use std::fmt;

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
/// contains `<hidden>` but no value is stored, the gateway rejects the write.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Sensitive<T>(T);

impl<T> Sensitive<T> {
    /// Marks a value as sensitive.
    pub fn new(value: T) -> Self {
        Self(value)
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
