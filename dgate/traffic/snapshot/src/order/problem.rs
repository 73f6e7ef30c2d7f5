//! Describes a problem with one entry of a route, which becomes a warning or an error.

use super::member::{ChainMember, ListPosition};
use dgate_core::plugin::Fact;

/// A reason why a plugin does not work as configured on one route.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PluginProblem {
    pub(crate) listing: ListPosition,
    pub(crate) field: ListField,
    /// A JSON pointer into the plugin's configuration.
    pub(crate) pointer: String,
    pub(crate) detail: String,
    /// Whether the problem is acceptable if it affects only some of the plugin's routes, like a
    /// per-consumer limit on a public route.
    pub(crate) is_acceptable_on_some_routes: bool,
    /// The usage measurement that is missing, if any. A service that a module selects at runtime
    /// may still provide it.
    pub(crate) missing_usage: Option<Usage>,
    /// Whether the route lacks a protection that it appears to have, which is an error in new input.
    pub(crate) defeats_protection: bool,
}

/// The field that lists an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ListField {
    Plugins,
    Modules,
}

/// The quantity that a quota counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Usage {
    Tokens,
    Cost,
}

impl Usage {
    pub(crate) fn fact(self) -> Fact {
        match self {
            Self::Tokens => Fact::TokenUsage,
            Self::Cost => Fact::TokenCost,
        }
    }
}

impl PluginProblem {
    pub(crate) fn new(member: &ChainMember<'_>, pointer: &str, detail: &str) -> Self {
        let name = member.settings.display_name(member.name());
        let detail = format!("plugin `{name}`: {detail}");
        Self {
            pointer: pointer.to_owned(),
            ..Self::at(member.listing, ListField::Plugins, detail)
        }
    }

    /// A problem with a whole entry. `detail` starts with the entry's name.
    pub(super) fn at(listing: ListPosition, field: ListField, detail: String) -> Self {
        Self {
            listing,
            field,
            pointer: String::new(),
            detail,
            is_acceptable_on_some_routes: false,
            missing_usage: None,
            defeats_protection: false,
        }
    }

    pub(crate) fn defeating_protection(self, defeats_protection: bool) -> Self {
        Self {
            defeats_protection,
            ..self
        }
    }
}
