//! Reads a module's `position` export, such as `export const position = "last"`.
//!
//! A module may use the name for something else. So only a near miss is an error, and messages
//! never include the value.

use rquickjs::{Ctx, Object, Value};

const EXPORT: &str = "position";

/// No longer string is a near miss.
const MAX_BYTES: usize = 32;

/// A valid value of the export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Position {
    /// The request handler passes requests on to the later entries.
    Listed,
    /// The request handler runs directly before the service.
    Last,
    /// The other hooks stay in front of the access control that is listed after the module.
    BeforeAuth,
    /// The access control that is listed after the module runs before it.
    AfterAuth,
}

impl Position {
    const ALL: [Self; 4] = [Self::Listed, Self::Last, Self::BeforeAuth, Self::AfterAuth];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Listed => "listed",
            Self::Last => "last",
            Self::BeforeAuth => "before-auth",
            Self::AfterAuth => "after-auth",
        }
    }
}

/// What a module's exports say about its position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PositionExport {
    /// There is no export, or it is not a string.
    #[default]
    Absent,
    Valid(Position),
    /// The name or the value of the export has a typo.
    NearMiss(Position),
    /// Any other string.
    Unknown,
}

impl PositionExport {
    /// Reads the named export, or else the property of the default export.
    pub(crate) fn read<'js>(ctx: &Ctx<'js>, exports: &Object<'js>) -> Self {
        // A getter or a `Proxy` of an unrelated object may throw.
        Self::try_read(exports).unwrap_or_else(|_| {
            drop(ctx.catch());
            Self::Absent
        })
    }

    fn try_read(exports: &Object<'_>) -> rquickjs::Result<Self> {
        if let Some(value) = string_property(exports, EXPORT)? {
            return Ok(Self::from_value(&value));
        }
        for name in exports.keys::<String>() {
            let name = name?;
            if resembles(&name, EXPORT)
                && let Some(value) = string_property(exports, &name)?
                && let Self::Valid(position) = Self::from_value(&value)
            {
                return Ok(Self::NearMiss(position));
            }
        }
        let Some(default) = exports.get::<_, Value>("default")?.into_object() else {
            return Ok(Self::Absent);
        };
        let value = string_property(&default, EXPORT)?;
        Ok(value.map_or(Self::Absent, |value| Self::from_value(&value)))
    }

    fn from_value(value: &str) -> Self {
        for position in Position::ALL {
            if value == position.name() {
                return Self::Valid(position);
            }
            if resembles(value, position.name()) {
                return Self::NearMiss(position);
            }
        }
        Self::Unknown
    }
}

fn string_property(object: &Object<'_>, name: &str) -> rquickjs::Result<Option<String>> {
    if !object.contains_key(name)? {
        return Ok(None);
    }
    let value = object.get::<_, Value>(name)?.into_string();
    value.map(|value| value.to_string()).transpose()
}

/// Whether `text` differs from `known` only in case, punctuation and one typo.
fn resembles(text: &str, known: &str) -> bool {
    let letters = |text: &str| {
        text.to_lowercase()
            .replace(|c: char| !c.is_alphanumeric(), "")
    };
    text.len() <= MAX_BYTES && strsim::osa_distance(&letters(text), &letters(known)) <= 1
}
