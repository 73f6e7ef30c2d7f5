//! A plugin in the order of one route, with the questions that the order asks about its declarations.

use dgate_core::Registry;
use dgate_core::consumer::Consumers;
use dgate_core::hook::HookSet;
use dgate_core::internal::plugin::{Declarations, Dependence, Input, Output, Role};
use dgate_core::plugin::{Behavior, Effect, Fact, Login, Plugged};
use dgate_model::config::PluginUse;
use dgate_model::resource::Kind;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// The login of a plugin that only has `Plugin::CONSUMERS`.
static UNDECLARED_LOGIN: Login = Login::new(Vec::new());

/// Where a plugin of a route is listed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Listing {
    /// The kind of the resource that lists it. `None` for a global plugin.
    pub(crate) owner: Option<Kind>,
    pub(crate) index: usize,
}

/// The settings of logins that decide neither who passes, nor which headers the upstream can trust.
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

/// What the checks of a route need to know about the configuration of a plugin.
#[derive(Clone, Copy, Default)]
pub(crate) struct Settings {
    /// Two instances of a plugin with the same digest let the same clients pass.
    pub(super) digest: u64,
    /// Whether its declarations may contain the value of a secret.
    pub(crate) has_secrets: bool,
    /// For a `module/NAME` entry, the hooks that the module exports.
    pub(crate) module_hooks: Option<HookSet>,
    /// Whether a module's `requestModifier` appears to read `ctx.consumer`. Only for warnings.
    pub(crate) modifier_reads_consumer: bool,
    /// Whether a module's `requestModifier` appears to set a header or parameter. Only for warnings.
    pub(crate) modifier_sets_fields: bool,
}

impl Settings {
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

    /// Any field of a module's configuration may decide who passes.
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

/// A plugin of a route, with all that decides its place in the order.
#[derive(Clone, Copy)]
pub(crate) struct Member<'a> {
    pub(crate) plugged: &'a Plugged,
    pub(crate) listing: Listing,
    pub(crate) declared: &'a Arc<Declarations>,
    pub(crate) role: &'a Role,
    pub(crate) settings: Settings,
    /// Those of the namespace of the route.
    pub(super) consumers: &'a Consumers,
    pub(super) login: Option<&'a Login>,
    pub(super) sets_consumer: bool,
    pub(super) is_built_in: bool,
    /// Whether it is a plugin of the program that declares nothing, and so may do anything to a request.
    pub(super) is_unknown: bool,
    /// Whether it is such a plugin, or one with a handler, and does not say whom it refuses.
    pub(super) may_refuse: bool,
    /// Whether only its most specific instance runs, and that in front of all other plugins, as with `cors`.
    pub(super) is_exclusive: bool,
}

impl<'a> Member<'a> {
    pub(crate) fn new(
        registry: &Registry,
        plugged: &'a Plugged,
        declared: &'a Arc<Declarations>,
        settings: Settings,
        listing: Listing,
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
            input.fact == Fact::Consumer && input.dependence != Dependence::ReadsLater
        });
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
        let can_refuse = (sees_requests || hooks.contains(HookSet::REQUEST_HANDLER))
            && !plugged.hooks.admits_everybody();
        Self {
            may_refuse: can_refuse && declares_nothing && !declares_response && !is_built_in,
            plugged,
            listing,
            declared,
            settings,
            role,
            consumers,
            login: role
                .login
                .as_ref()
                .or(sets_consumer.then_some(&UNDECLARED_LOGIN)),
            sets_consumer,
            is_built_in,
            is_unknown: declares_nothing && sees_requests && !is_built_in && !sets_consumer,
            is_exclusive: entry.is_some_and(|entry| entry.decides_alone()),
        }
    }

    pub(crate) fn name(&self) -> &'a str {
        self.plugged.hooks.name()
    }

    /// Whether it is a `module/NAME` entry.
    pub(crate) fn is_module(&self) -> bool {
        self.settings.module_hooks.is_some()
    }

    pub(crate) fn module_name(&self) -> Option<&'a str> {
        self.name()
            .strip_prefix(PluginUse::MODULE_PREFIX)
            .filter(|_| self.is_module())
    }

    /// Whether it rejects requests without a credential.
    pub(super) fn requires_login(&self) -> bool {
        let has_guest = self.plugged.consumer.is_some();
        self.login
            .is_some_and(|login| !login.is_optional && !has_guest)
    }

    /// Whether it decides who may pass: a login, or a plugin like `acl`.
    pub(super) fn controls_access(&self) -> bool {
        let needs_consumer =
            |input: &Input| input.dependence == Dependence::Needs && input.fact == Fact::Consumer;
        self.requires_login() || self.role.inputs.iter().any(needs_consumer)
    }

    /// What it reads at its position.
    pub(super) fn inputs(&self) -> impl Iterator<Item = &'a Input> + use<'a> {
        let all = self.role.inputs.iter();
        all.filter(|input| input.dependence != Dependence::ReadsLater)
    }

    /// What has happened to a fact when a request leaves the plugin.
    pub(crate) fn effect_on(&self, fact: &Fact) -> Option<Effect> {
        let mut result = None;
        for output in self
            .role
            .outputs
            .iter()
            .filter(|output| output.affects(fact))
        {
            result = match (result, output.effect) {
                (Some(Effect::Overwrites), Effect::SetsDefault) => Some(Effect::SetsConstant),
                (Some(earlier), Effect::SetsDefault) => Some(earlier),
                (_, effect) => Some(effect),
            };
        }
        result
    }

    /// Whether it gives a value to a fact.
    pub(super) fn sets(&self, fact: &Fact) -> bool {
        self.sets_consumer && fact.is_about_consumer()
            || self
                .effect_on(fact)
                .is_some_and(|effect| effect != Effect::Overwrites)
    }

    pub(super) fn has_credential(&self, fact: &Fact) -> bool {
        let mut credentials = self.login.iter().flat_map(|login| &login.credentials);
        credentials.any(|credential| credential.overlaps(fact))
    }

    /// Whether it is a login that checks this credential itself.
    pub(crate) fn checks_credential(&self, fact: &Fact) -> bool {
        self.login.is_some_and(|login| !login.is_delegated) && self.has_credential(fact)
    }

    /// Whether it removes a credential from the request. Later logins still find it.
    pub(super) fn hides(&self, fact: &Fact) -> bool {
        let Some(login) = self.login.filter(|login| login.hides_credentials) else {
            return false;
        };
        login.credentials.iter().any(|credential| {
            // Hiding one cookie leaves the rest of the header.
            if matches!(credential, Fact::Cookie(_)) {
                return credential == fact;
            }
            credential.overlaps(fact)
        })
    }

    /// Whether it may set something for the upstream. What a login sets is about the client.
    pub(crate) fn may_transform(&self) -> bool {
        let is_in_head = |fact: &Fact| matches!(fact, Fact::Header(_) | Fact::Query(_));
        let changes_head = self
            .role
            .outputs
            .iter()
            .any(|output| is_in_head(&output.fact));
        self.login.is_none() && (self.is_unknown || changes_head)
    }

    /// Whether it is a transform that can add something to the body.
    pub(crate) fn transforms_body(&self) -> bool {
        self.declares(&Behavior::WritesForUpstream) && self.effect_on(&Fact::Body).is_some()
    }

    pub(crate) fn declares(&self, behavior: &Behavior) -> bool {
        self.role.behaviors.iter().any(|(_, own)| own == behavior)
    }

    /// Whether a later plugin never finds the client's value of a header or a query parameter.
    pub(crate) fn removes_client_value(&self, fact: &Fact) -> bool {
        let overwrites =
            |output: &Output| output.effect == Effect::Overwrites && output.affects(fact);
        let Some(login) = self.login else {
            // There is no such fact as one field of the body.
            return *fact != Fact::Body && self.role.outputs.iter().any(overwrites);
        };
        // With a second place for the credential, the client can use this one for something else.
        let takes_it = self.requires_login() && login.credentials.len() == 1 && self.hides(fact);
        takes_it || self.effect_on(fact).is_some()
    }

    pub(crate) fn changes_requests(&self) -> bool {
        self.role
            .outputs
            .iter()
            .any(|output| output.fact != Fact::Service)
    }

    /// Whether it changes something that `other` reads or changes too.
    pub(super) fn affects(&self, other: &Self) -> bool {
        self.role.outputs.iter().any(|own| {
            let mut outputs = other.role.outputs.iter();
            other.inputs().any(|input| own.affects(&input.fact))
                || outputs.any(|output| own.affects(&output.fact) && output.affects(&own.fact))
        })
    }
}
