//! Describes one plugin in a route's plugin chain, for plugin ordering and the access audit.
//!
//! At setup, a plugin declares a `Role`, which lists its inputs, its outputs and how it
//! authenticates (`Login`). Inputs and outputs refer to a `Fact`: a part of the request or its
//! context, such as a header or the authenticated consumer. `ChainMember` combines these
//! declarations with the plugin's registry entry, and provides queries on them.

use crate::entry_condition::{EntryCondition, FixedResponse};
use dgate_core::Registry;
use dgate_core::consumer::Consumers;
use dgate_core::hook::HookSet;
use dgate_core::internal::plugin::{Declarations, FactDependency, Input, Output, Role};
use dgate_core::plugin::{Behavior, Effect, Fact, Login, Placement, PluginInstance};
use dgate_model::config::{EntryPosition, PluginUse};
use dgate_model::resource::Kind;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// The authentication settings assumed for a plugin that sets the consumer without declaring its
/// credentials, for example with `Plugin::CONSUMERS` alone.
static UNDECLARED_AUTH: Login = Login::new(Vec::new());

/// The input of an entry whose condition has `groups`.
static GROUPS_INPUT: Input = Input {
    pointer: String::new(),
    fact: Fact::Consumer,
    dependence: FactDependency::Reads,
};

/// Where a plugin of a route is listed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ListPosition {
    /// The kind of the resource that lists it. `None` for a global plugin.
    pub(crate) owner: Option<Kind>,
    pub(crate) index: usize,
}

/// Authentication settings that affect neither which clients are admitted nor which headers the
/// upstream can trust.
const NEUTRAL_FIELDS: [&str; 8] = [
    "client_headers",
    "hide_credentials",
    "in",
    "key_names",
    "realm",
    "refresh",
    "resource_metadata",
    "timeout",
];

/// The properties of a plugin's configuration that matter for access control.
#[derive(Clone, Copy, Default)]
pub(crate) struct ConfigSummary {
    /// Two instances of a plugin with the same digest admit the same clients.
    pub(super) digest: u64,
    /// Whether the plugin's declarations may contain a secret's value.
    pub(crate) has_secrets: bool,
    /// For a `module/NAME` entry, the hooks that the module exports.
    pub(crate) module_hooks: Option<HookSet>,
    /// A module's `position` export.
    pub(crate) exported_position: Option<EntryPosition>,
    /// Whether a shipped plugin's entries are `before-auth` by default.
    pub(crate) is_placed_before_auth: bool,
    /// Whether a module's request handler replaces a header with a token for `ctx.service`.
    pub(crate) issues_tokens: bool,
    /// `NAME`, if the entry is the stored form of `dgate/NAME`.
    pub(crate) shipped_name: Option<&'static str>,
}

impl ConfigSummary {
    /// The name of the entry `listed` in messages, where a shipped plugin is `dgate/NAME`.
    pub(crate) fn display_name(&self, listed: &str) -> String {
        match self.shipped_name {
            Some(name) => format!("{}{name}", dgate_model::shipped::PREFIX),
            None => listed.to_owned(),
        }
    }

    pub(crate) fn new(config: &serde_json::Value, has_secrets: bool) -> Self {
        let mut fields: Vec<_> = config.as_object().into_iter().flatten().collect();
        fields.retain(|(name, _)| !NEUTRAL_FIELDS.contains(&name.as_str()));
        fields.sort_unstable_by_key(|(name, _)| *name);
        let mut hasher = DefaultHasher::new();
        fields.hash(&mut hasher);
        Self {
            digest: hasher.finish(),
            has_secrets,
            ..Self::default()
        }
    }

    /// Summarizes a module's configuration. Every field is hashed, because any of them may affect
    /// access.
    #[cfg(feature = "js")]
    pub(crate) fn for_module(
        config: &serde_json::Value,
        has_secrets: bool,
        hooks: HookSet,
    ) -> Self {
        let mut hasher = DefaultHasher::new();
        config.hash(&mut hasher);
        Self {
            digest: hasher.finish(),
            has_secrets,
            module_hooks: Some(hooks),
            ..Self::default()
        }
    }
}

/// A plugin instance on a route, with the properties that determine its position.
#[derive(Clone, Copy)]
pub(crate) struct ChainMember<'a> {
    /// The plugin's hooks and layer.
    pub(crate) plugged: &'a PluginInstance,
    pub(crate) listing: ListPosition,
    /// Everything that the plugin declared at setup.
    pub(crate) declared: &'a Arc<Declarations>,
    /// Shorthand for `declared.role`.
    pub(crate) role: &'a Role,
    pub(crate) settings: ConfigSummary,
    /// The entry's `when` and `unless`.
    pub(crate) condition: Option<&'a Arc<EntryCondition>>,
    /// The entry's `position` field.
    pub(super) position: Option<EntryPosition>,
    /// Whether a native plugin declares that it must see rejections, as `request-id` does.
    pub(super) is_placed_before_auth: bool,
    /// The consumers in the route's namespace.
    pub(super) consumers: &'a Consumers,
    /// How the plugin authenticates requests, if it does.
    pub(super) auth: Option<&'a Login>,
    /// Whether the plugin identifies the request's consumer.
    pub(super) sets_consumer: bool,
    pub(super) is_built_in: bool,
    /// Whether the plugin has a layer, a guard or a request modifier, which run at its position.
    pub(crate) has_request_hook: bool,
    /// Whether this is a custom plugin without declarations, which may change a request in any way.
    pub(super) is_opaque: bool,
    /// Whether this is a custom plugin that can reject requests but does not declare which.
    pub(super) may_reject: bool,
    /// Whether only the most specific instance runs, before all other plugins, as with `cors`.
    pub(crate) is_exclusive: bool,
    /// Whether the plugin's request handler relies on `Next` for its response.
    pub(super) calls_next: bool,
}

impl<'a> ChainMember<'a> {
    pub(crate) fn new(
        registry: &Registry,
        plugged: &'a PluginInstance,
        declared: &'a Arc<Declarations>,
        settings: ConfigSummary,
        listing: ListPosition,
        consumers: &'a Consumers,
    ) -> Self {
        let role = &declared.role;
        let entry = registry.get(plugged.hooks.name());
        let declares_nothing =
            role.inputs.is_empty() && role.outputs.is_empty() && role.login.is_none();
        let provides_consumer = role
            .outputs
            .iter()
            .any(|output| output.fact == Fact::Consumer);
        let reads_consumer = role.inputs.iter().any(|input| {
            input.fact == Fact::Consumer && input.dependence != FactDependency::ReadsLater
        });
        // A plugin that needs the consumer index without reading the current consumer is assumed to
        // authenticate.
        let searches_consumers = entry.is_some_and(|entry| entry.consumers());
        let sets_consumer = provides_consumer || searches_consumers && !reads_consumer;
        let hooks = settings
            .module_hooks
            .unwrap_or_else(|| plugged.hooks.points());
        let sees_requests = plugged.layer.is_some()
            || hooks.contains(HookSet::GUARD)
            || hooks.contains(HookSet::REQUEST_MODIFIER);
        let is_built_in = entry.is_some_and(|entry| entry.is_default());
        let declares_response = role.always_responds || role.folder.is_some();
        let can_reject = (sees_requests || hooks.contains(HookSet::REQUEST_HANDLER))
            && !plugged.hooks.never_authenticates();
        Self {
            may_reject: can_reject && declares_nothing && !declares_response && !is_built_in,
            plugged,
            listing,
            declared,
            settings,
            condition: None,
            position: None,
            is_placed_before_auth: settings.is_placed_before_auth
                || entry.is_some_and(|it| it.placement() == Placement::BeforeAuth),
            role,
            consumers,
            auth: role
                .login
                .as_ref()
                .or(sets_consumer.then_some(&UNDECLARED_AUTH)),
            sets_consumer,
            is_built_in,
            has_request_hook: sees_requests,
            is_opaque: declares_nothing && sees_requests && !is_built_in && !sets_consumer,
            calls_next: entry.is_some_and(|entry| entry.calls_next()),
            is_exclusive: entry.is_some_and(|entry| entry.is_exclusive()),
        }
    }

    pub(crate) fn with_condition(self, condition: Option<&'a Arc<EntryCondition>>) -> Self {
        Self { condition, ..self }
    }

    pub(crate) fn with_position(self, position: Option<EntryPosition>) -> Self {
        Self { position, ..self }
    }

    pub(super) fn has_groups_condition(&self) -> bool {
        self.condition.is_some_and(|own| own.reads_groups())
    }

    /// Returns whether the entry rejects all requests that match its condition.
    pub(super) fn rejects_conditionally(&self) -> bool {
        self.condition
            .is_some_and(|own| own.response == Some(FixedResponse::Rejection))
    }

    /// Returns how the entry responds to all requests for which it runs, in a request hook or a
    /// layer.
    pub(crate) fn fixed_response(&self) -> Option<FixedResponse> {
        if let Some(condition) = self.condition {
            return condition.response;
        }
        if self.role.always_rejects {
            return Some(FixedResponse::Rejection);
        }
        (self.role.always_responds && self.has_request_hook).then_some(FixedResponse::Early)
    }

    /// Returns whether custom code records how each request ends, which includes rejections.
    pub(super) fn observes_completion(&self) -> bool {
        let points = self.plugged.hooks.points();
        !self.is_built_in && points.contains(HookSet::REQUEST_COMPLETE)
    }

    pub(crate) fn name(&self) -> &'a str {
        self.plugged.hooks.name()
    }

    /// Returns whether this is a `module/NAME` entry.
    pub(crate) fn is_module(&self) -> bool {
        self.settings.module_hooks.is_some()
    }

    pub(crate) fn module_name(&self) -> Option<&'a str> {
        self.name()
            .strip_prefix(PluginUse::MODULE_PREFIX)
            .filter(|_| self.is_module())
    }

    /// Returns whether the plugin authenticates requests, even optionally, or has a rule for
    /// consumers or IP addresses.
    pub(crate) fn declares_access_control(&self) -> bool {
        self.auth.is_some()
            || self.controls_access()
            || self.role.group_rule.is_some()
            || self.role.address_rule.is_some()
    }

    /// Returns whether the plugin exists to reject some requests: access control, a limit,
    /// validation, or custom code that may do any of these.
    pub(crate) fn protects(&self) -> bool {
        let rejects = |(_, behavior): &(String, Behavior)| {
            matches!(behavior, Behavior::RejectsWith(_) | Behavior::LimitsBody(_))
        };
        self.declares_access_control()
            || self.may_reject
            || self.role.always_rejects
            || self.rejects_conditionally()
            || self.role.behaviors.iter().any(rejects)
    }

    /// Returns whether the plugin rejects requests without a credential.
    pub(super) fn requires_credential(&self) -> bool {
        let has_anonymous = self.plugged.consumer.is_some();
        self.auth
            .is_some_and(|auth| !auth.is_optional && !has_anonymous)
    }

    /// Returns whether the plugin requires authentication or, like `acl`, authorizes the consumer.
    pub(super) fn controls_access(&self) -> bool {
        let needs_consumer = |input: &Input| {
            input.dependence == FactDependency::Needs && input.fact == Fact::Consumer
        };
        self.requires_credential() || self.role.inputs.iter().any(needs_consumer)
    }

    /// Returns the inputs that the plugin reads before it calls the next plugin.
    pub(super) fn inputs(&self) -> impl Iterator<Item = &'a Input> + use<'a> {
        let groups = self.has_groups_condition().then_some(&GROUPS_INPUT);
        let all = self.role.inputs.iter().chain(groups);
        all.filter(|input| input.dependence != FactDependency::ReadsLater)
    }

    /// Returns whether the entry may read parts of the request besides its [inputs](Self::inputs):
    /// in its condition, or in a module's hook that gets the request as it was at this position.
    pub(super) fn has_undeclared_inputs(&self) -> bool {
        if self.condition.is_some_and(|own| own.reads_fields()) {
            return true;
        }
        // A plugin such as `http-log` observes what the client sent, and needs no transform's values.
        let is_before_auth = self.settings.exported_position == Some(EntryPosition::BeforeAuth);
        if self.settings.shipped_name.is_some() && is_before_auth {
            return false;
        }
        let Some(exported) = self.settings.module_hooks else {
            return false;
        };
        let points = self.plugged.hooks.points();
        exported.contains(HookSet::REQUEST_MODIFIER)
            || exported.contains(HookSet::RESPONSE_MODIFIER)
            || exported.contains(HookSet::ERROR_HANDLER)
            || points.contains(HookSet::REQUEST_COMPLETE)
    }

    /// Returns the combined effect of the plugin's outputs on `fact`.
    pub(crate) fn effect_on(&self, fact: &Fact) -> Option<Effect> {
        let mut result = None;
        for output in self
            .role
            .outputs
            .iter()
            .filter(|output| output.affects(fact))
        {
            result = match (result, output.effect) {
                // A default always applies after the value was removed, and never applies after a
                // value was set.
                (Some(Effect::Overwrites), Effect::SetsDefault) => Some(Effect::SetsConstant),
                (Some(earlier), Effect::SetsDefault) => Some(earlier),
                (_, effect) => Some(effect),
            };
        }
        result
    }

    /// Returns whether the plugin assigns a value to `fact`.
    pub(super) fn sets(&self, fact: &Fact) -> bool {
        self.sets_consumer && fact.is_about_consumer()
            || self
                .effect_on(fact)
                .is_some_and(|effect| effect != Effect::Overwrites)
    }

    /// Returns whether the plugin reads a credential from `fact`.
    pub(super) fn has_credential(&self, fact: &Fact) -> bool {
        let mut credentials = self.auth.iter().flat_map(|auth| &auth.credentials);
        credentials.any(|credential| credential.overlaps(fact))
    }

    /// Returns whether the plugin verifies this credential itself instead of delegating to a
    /// service.
    pub(crate) fn checks_credential(&self, fact: &Fact) -> bool {
        self.auth.is_some_and(|auth| !auth.is_delegated) && self.has_credential(fact)
    }

    /// Returns whether both plugins ask an authentication service the same question, as two equal
    /// `forward-auth` entries do.
    pub(crate) fn delegates_like(&self, other: &ChainMember<'_>) -> bool {
        self.is_built_in
            && other.condition.is_none()
            && self.auth.is_some_and(|auth| auth.is_delegated)
            && self.name() == other.name()
            && self.settings.digest == other.settings.digest
    }

    /// Returns whether the plugin strips this credential from the request. Later authentication
    /// plugins can still read it.
    pub(super) fn hides(&self, fact: &Fact) -> bool {
        let Some(auth) = self.auth.filter(|auth| auth.hides_credentials) else {
            return false;
        };
        auth.credentials.iter().any(|credential| {
            // Hiding one cookie leaves the rest of the header.
            if matches!(credential, Fact::Cookie(_)) {
                return credential == fact;
            }
            credential.overlaps(fact)
        })
    }

    /// Returns whether the plugin may set headers or query parameters for the upstream.
    /// Authentication plugins are excluded, because their outputs describe the client.
    pub(crate) fn may_transform(&self) -> bool {
        let is_in_head = |fact: &Fact| matches!(fact, Fact::Header(_) | Fact::Query(_));
        let changes_head = self
            .role
            .outputs
            .iter()
            .any(|output| is_in_head(&output.fact));
        self.auth.is_none() && (self.is_opaque || changes_head)
    }

    /// Returns whether this is an authentication module with a request modifier, which may set
    /// values for the upstream.
    pub(crate) fn authenticates_and_modifies(&self) -> bool {
        let hooks = self.settings.module_hooks;
        self.auth.is_some() && hooks.is_some_and(|all| all.contains(HookSet::REQUEST_MODIFIER))
    }

    /// Returns whether the plugin is a transform that can add to the request body.
    pub(crate) fn transforms_body(&self) -> bool {
        self.declares(&Behavior::WritesForUpstream) && self.effect_on(&Fact::Body).is_some()
    }

    pub(crate) fn declares(&self, behavior: &Behavior) -> bool {
        self.role
            .behaviors
            .iter()
            .any(|(_, declaration)| declaration == behavior)
    }

    /// Returns whether later plugins never see the client's value for a header or query parameter.
    pub(crate) fn removes_client_value(&self, fact: &Fact) -> bool {
        if self.condition.is_some() {
            return false;
        }
        let overwrites =
            |output: &Output| output.effect == Effect::Overwrites && output.affects(fact);
        let Some(auth) = self.auth else {
            // `Fact::Body` covers the whole body, so it cannot tell which field was overwritten.
            return *fact != Fact::Body && self.role.outputs.iter().any(overwrites);
        };
        // If the plugin accepts credentials in several locations, a client can authenticate in one
        // and send an arbitrary value in another. The value is certain to be removed only if there
        // is a single location.
        let consumes_value =
            self.requires_credential() && auth.credentials.len() == 1 && self.hides(fact);
        consumes_value || self.effect_on(fact).is_some()
    }

    pub(crate) fn changes_requests(&self) -> bool {
        self.role
            .outputs
            .iter()
            .any(|output| output.fact != Fact::Service)
    }

    /// Returns whether the plugin writes something that `other` reads or writes.
    pub(super) fn affects(&self, other: &Self) -> bool {
        self.role.outputs.iter().any(|declaration| {
            let mut outputs = other.role.outputs.iter();
            other.inputs().any(|input| declaration.affects(&input.fact))
                || outputs.any(|output| {
                    declaration.affects(&output.fact) && output.affects(&declaration.fact)
                })
        })
    }
}
