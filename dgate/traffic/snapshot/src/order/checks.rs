//! Determines how a route's plugins and modules treat an unauthenticated client, which has no
//! credential, certificate or allowlisted IP address.
//!
//! `Checks::new` simulates such a client passing through the plugins in order. It runs no plugin
//! code, and reads only what each plugin declared at setup. Every plugin that takes part in access
//! control becomes a `Check`, whose `Restriction` maps to an `AccessLevel`. The `access` module
//! combines these levels with the requirements of the route and its domains.
//!
//! A *consumer* is a configured client identity. Instead of rejecting a request without a
//! credential, an authentication plugin may assign it an *anonymous consumer*. That consumer's
//! groups and allowed routes then decide whether the request passes.

use super::constants::constants_for;
use super::member::{ChainMember, ConfigSummary};
use super::plan::{Plan, Reach, RouteShape};
use crate::entry_condition::EntryCondition;
use dgate_core::consumer::Consumers;
use dgate_core::hook::HookSet;
use dgate_core::internal::plugin::{Declarations, Input, Output};
use dgate_core::plugin::{Behavior, Effect, GroupRule};
use dgate_model::resource::{HandlerOrder, Kind};
use std::sync::Arc;

/// Who can use a route. The strictest level comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AccessLevel {
    /// Every request is rejected.
    Nobody,
    /// Clients must authenticate.
    Authentication,
    /// Clients must present a TLS certificate.
    Certificate,
    /// The client's IP address must be on an allowlist.
    Address,
    /// Custom code may reject unauthenticated clients.
    Code,
    Everyone,
}

impl AccessLevel {
    /// Returns whether all unauthenticated clients are rejected.
    pub(crate) fn is_protected(self) -> bool {
        self < Self::Code
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Nobody => "nobody",
            Self::Authentication => "login",
            Self::Certificate => "certificate",
            Self::Address => "address",
            Self::Code => "code",
            Self::Everyone => "everyone",
        }
    }
}

/// How one check treats an unauthenticated client.
enum Restriction {
    /// The check allows the client, or an earlier check already rejected it.
    None,
    /// The check rejects every request.
    RejectsAll,
    /// The check rejects requests without a valid credential.
    Authentication,
    /// Authentication that fails open or may receive a credential from a plugin, or a plugin that
    /// only declares a need for consumers.
    UncertainAuth,
    /// The result depends on the anonymous consumer's groups, which can change independently of the
    /// route.
    AnonymousGroups(String),
    /// Authentication that assigns this anonymous consumer, and rejects requests outside the
    /// consumer's `routes`.
    AnonymousRoutes(String),
    /// The check requires a consumer, but no plugin sets one.
    MissingConsumer,
    IpAllowlist,
    /// A plugin that may reject the client.
    Code,
    /// A module that may reject the client.
    Module,
}

/// A plugin or module that takes part in access control.
pub(crate) struct Check {
    pub(crate) name: Box<str>,
    /// The kind of the resource that lists it. `None` for a global plugin.
    pub(crate) owner: Option<Kind>,
    /// `None` for a module.
    pub(crate) declared: Option<Arc<Declarations>>,
    pub(crate) settings: ConfigSummary,
    /// Set if some requests skip the check.
    pub(crate) condition: Option<Arc<EntryCondition>>,
    /// Applies to the requests that do not skip the check.
    restriction: Restriction,
    /// Whether the check distinguishes between clients, so that bypassing it grants extra access.
    controls_access: bool,
    /// Whether the plugin declares authentication or authorization, instead of only having a hook
    /// that could reject requests.
    pub(crate) is_declared: bool,
}

impl Check {
    /// Returns the check's access level on the named route. `has_app_layers` indicates that an
    /// application layer may set the consumer.
    pub(crate) fn level(
        &self,
        route: &str,
        consumers: Option<&Consumers>,
        has_app_layers: bool,
    ) -> AccessLevel {
        let level = self.level_if_run(route, consumers, has_app_layers);
        match &self.condition {
            None => level,
            Some(own) if own.exempts_only_listed_clients() => level.max(AccessLevel::Address),
            Some(_) => AccessLevel::Everyone,
        }
    }

    /// Like [`Self::level`], for the requests that do not skip the check.
    pub(crate) fn level_if_run(
        &self,
        route: &str,
        consumers: Option<&Consumers>,
        has_app_layers: bool,
    ) -> AccessLevel {
        match &self.restriction {
            Restriction::RejectsAll => AccessLevel::Nobody,
            Restriction::MissingConsumer if !has_app_layers => AccessLevel::Nobody,
            Restriction::Authentication => AccessLevel::Authentication,
            Restriction::AnonymousGroups(anonymous_consumer)
                if self.rejects_consumer(anonymous_consumer, consumers) =>
            {
                AccessLevel::Authentication
            }
            Restriction::AnonymousRoutes(anonymous_consumer) => {
                match consumers.and_then(|all| all.by_name(anonymous_consumer)) {
                    Some(anonymous_consumer)
                        if anonymous_consumer.is_disabled()
                            || !anonymous_consumer.may_use_route(route) =>
                    {
                        AccessLevel::Authentication
                    }
                    _ => AccessLevel::Everyone,
                }
            }
            Restriction::IpAllowlist => AccessLevel::Address,
            Restriction::MissingConsumer
            | Restriction::UncertainAuth
            | Restriction::Code
            | Restriction::Module => AccessLevel::Code,
            Restriction::AnonymousGroups(_) | Restriction::None => AccessLevel::Everyone,
        }
    }

    pub(crate) fn is_module(&self) -> bool {
        self.declared.is_none() || self.settings.module_hooks.is_some()
    }

    /// Returns a label for messages, such as "plugin `acl`".
    pub(crate) fn title(&self) -> String {
        let noun = if self.declared.is_none() {
            "module"
        } else {
            "plugin"
        };
        format!("{noun} `{}`", self.name)
    }

    /// Returns whether the plugin rejects requests only temporarily, like a maintenance page.
    pub(crate) fn rejects_temporarily(&self) -> bool {
        let mut behaviors = self.declared.iter().flat_map(|all| &all.role.behaviors);
        behaviors.any(|(_, behavior)| *behavior == Behavior::RejectsTemporarily)
    }

    fn group_rule(&self) -> Option<&GroupRule> {
        self.declared.as_ref()?.role.group_rule.as_ref()
    }

    fn rejects_consumer(&self, anonymous_consumer: &str, consumers: Option<&Consumers>) -> bool {
        let anonymous_consumer = consumers.and_then(|all| all.by_name(anonymous_consumer));
        anonymous_consumer
            .zip(self.group_rule())
            .is_some_and(|(anonymous_consumer, rule)| !rule.allows(&anonymous_consumer.groups))
    }

    /// Returns whether the check may keep a client from the route's content. A request handler on a
    /// route without a service is that content.
    fn may_reject(&self, has_service: bool) -> bool {
        let declared = self.declared.as_ref();
        match self.restriction {
            _ if self.controls_access => true,
            Restriction::None => declared.is_some_and(|all| all.role.address_rule.is_some()),
            Restriction::Module => has_service,
            _ => true,
        }
    }

    /// Returns whether this check rejects every client that `other` rejects.
    fn is_as_strict_as(&self, other: &Self) -> bool {
        let digest = |check: &Self| check.condition.as_ref().map(|own| own.digest);
        if self.condition.is_some() && digest(self) != digest(other) {
            return false;
        }
        if let Some(this) = self.group_rule()
            && let Some(other) = other.group_rule()
        {
            return this.is_as_strict_as(other);
        }
        self.name == other.name && self.settings.digest == other.settings.digest
    }
}

/// The checks of a route, in the order in which they run.
#[derive(Default)]
pub(crate) struct Checks {
    all: Vec<Check>,
    /// Whether a plugin responds to every request, so that nothing runs after it.
    short_circuits: bool,
    /// Whether a plugin blocks cross-site requests, as `csrf` does. Such a plugin is not a `Check`,
    /// because it admits unauthenticated clients.
    pub(crate) blocks_cross_site: bool,
}

impl Checks {
    /// Derives the checks from a route's plugins, which must be in execution order.
    pub(crate) fn new(members: &[ChainMember<'_>], plan: &Plan) -> Self {
        let mut all = Vec::new();
        let mut client = UnauthenticatedClient::default();
        for (position, member) in members.iter().enumerate() {
            let runs = match plan.reach(position) {
                Reach::AllHooks => plan.responder().is_none_or(|last| position <= last),
                Reach::WithoutHandler => member.has_request_hook || member.auth.is_some(),
                Reach::Skipped => false,
            };
            if runs && let Some(restriction) = client.simulate(member, &members[..position]) {
                let check = Check {
                    name: member.name().into(),
                    owner: member.listing.owner,
                    declared: Some(member.declared.clone()),
                    settings: member.settings,
                    condition: member.condition.cloned(),
                    restriction,
                    controls_access: member.controls_access()
                        || member.is_module() && member.is_opaque,
                    is_declared: member.auth.is_some() || member.controls_access(),
                };
                all.push((plan.first_stage(|stage| stage.entry == position), check));
            }
        }
        all.sort_by_key(|(stage, _)| *stage);
        let mut all: Vec<_> = all.into_iter().map(|(_, check)| check).collect();
        all.shrink_to_fit();
        Self {
            all,
            short_circuits: plan.responder().is_some(),
            blocks_cross_site: members
                .iter()
                .any(|member| member.declares(&Behavior::TrustsSafeMethods)),
        }
    }

    /// Derives the checks from plugins that do not belong to a compiled route.
    pub(crate) fn for_list(members: &[ChainMember<'_>]) -> Self {
        let plan = Plan::new(members, &[], RouteShape::with_service(HandlerOrder::Listed));
        Self::new(&plan.arrange(members), &plan)
    }

    /// Adds the route's next module, if one of its hooks can reject a request before it reaches the
    /// service.
    pub(crate) fn add_module(&mut self, name: &str, hooks: HookSet) {
        let is_modifier = hooks.contains(HookSet::REQUEST_MODIFIER);
        if !is_modifier && !hooks.contains(HookSet::REQUEST_HANDLER) {
            return;
        }
        self.all.reserve_exact(1);
        self.all.push(Check {
            name: name.into(),
            owner: Some(Kind::Route),
            declared: None,
            settings: ConfigSummary::default(),
            condition: None,
            restriction: Restriction::Module,
            controls_access: is_modifier,
            is_declared: false,
        });
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Check> {
        self.all.iter()
    }

    fn unconditional(&self) -> impl Iterator<Item = &Check> {
        self.iter().filter(|check| check.condition.is_none())
    }

    /// Returns whether the checks require a credential. An allowlisted IP address does not count as
    /// one.
    pub(crate) fn require_credential(&self, consumers: &Consumers) -> bool {
        let is_auth = |check: &Check| match &check.restriction {
            Restriction::Authentication | Restriction::UncertainAuth => true,
            Restriction::AnonymousGroups(anonymous_consumer) => {
                check.rejects_consumer(anonymous_consumer, Some(consumers))
            }
            _ => false,
        };
        self.short_circuits || self.unconditional().any(is_auth)
    }

    /// Whether a plugin responds to every request, so that the service gets none.
    pub(crate) fn short_circuits(&self) -> bool {
        self.short_circuits
    }

    /// Whether every request is rejected, with no custom code that could serve it first.
    pub(crate) fn reject_all(&self) -> bool {
        let rejects = |check: &Check| matches!(check.restriction, Restriction::RejectsAll);
        self.unconditional().any(rejects) && !self.has_code()
    }

    /// Whether a module or a plugin without declarations sees the requests.
    pub(crate) fn has_code(&self) -> bool {
        self.iter()
            .any(|check| matches!(check.restriction, Restriction::Code | Restriction::Module))
    }

    /// Returns whether a request that passes these checks may satisfy `require_auth`.
    pub(crate) fn can_satisfy_require_auth(&self) -> bool {
        self.iter().any(|check| {
            let declared = check.declared.as_ref();
            declared.is_some_and(|declared| declared.role.login.is_some())
                || matches!(
                    check.restriction,
                    Restriction::UncertainAuth | Restriction::IpAllowlist)
                // A native plugin may verify requests without declaring it. A module cannot.
                || matches!(check.restriction, Restriction::Code) && !check.is_module()
        })
    }

    /// Returns the anonymous consumers whose groups or routes determine unauthenticated access.
    pub(crate) fn anonymous_consumers(&self) -> impl Iterator<Item = &str> {
        self.iter().filter_map(|check| match &check.restriction {
            Restriction::AnonymousGroups(anonymous_consumer)
            | Restriction::AnonymousRoutes(anonymous_consumer) => Some(anonymous_consumer.as_str()),
            _ => None,
        })
    }

    /// Returns whether a check may reject requests, and `other` has no equally strict counterpart.
    pub(crate) fn has_check_missing_from(&self, other: &Self, has_service: bool) -> bool {
        self.iter().any(|check| {
            check.may_reject(has_service) && !other.iter().any(|other| other.is_as_strict_as(check))
        })
    }

    /// Returns the first authentication, authorization or IP allowlist in `required` that `self`
    /// lacks. Returns `None` if `self` has none at all, because the bypass search covers that case.
    #[cfg(feature = "js")]
    pub(crate) fn first_skipped_restriction<'a>(&self, required: &'a Self) -> Option<&'a Check> {
        fn restricts(check: &Check) -> bool {
            check.controls_access && check.is_declared
                || matches!(check.restriction, Restriction::IpAllowlist)
        }
        if !self.unconditional().any(restricts) {
            return None;
        }
        required
            .iter()
            .find(|check| restricts(check) && !self.iter().any(|this| this.is_as_strict_as(check)))
    }

    /// Returns the first check in `required` for which `self` has no equally strict counterpart.
    #[cfg(feature = "js")]
    pub(crate) fn first_skipped<'a>(&self, required: &'a Self) -> Option<&'a Check> {
        let has_counterpart = |check: &Check| {
            self.iter()
                .any(|this| this.controls_access && this.is_as_strict_as(check))
        };
        required
            .iter()
            .find(|check| check.controls_access && !has_counterpart(check))
    }
}

/// The simulated state of an unauthenticated client as it passes through the plugins.
#[derive(Default)]
struct UnauthenticatedClient {
    /// The anonymous consumer assigned to the client.
    anonymous_consumer: Option<String>,
    /// Whether authentication may have accepted a credential set by a plugin. That consumer takes
    /// precedence over an anonymous one.
    has_supplied_credential: bool,
    /// Whether an authentication plugin rejected the client.
    is_rejected: bool,
    /// Whether a plugin may have assigned a consumer that this analysis cannot identify.
    may_have_consumer: bool,
}

impl UnauthenticatedClient {
    /// Simulates the next plugin. Returns `None` if it takes no part in access control.
    fn simulate(
        &mut self,
        member: &ChainMember<'_>,
        earlier: &[ChainMember<'_>],
    ) -> Option<Restriction> {
        let role = member.role;
        if role.always_rejects || member.rejects_conditionally() {
            return Some(Restriction::RejectsAll);
        }
        let mut restriction = None;
        if member.auth.is_some() {
            restriction = Some(self.simulate_auth(member, earlier));
        }
        let passes = |restriction: &Option<Restriction>| {
            matches!(restriction, None | Some(Restriction::None))
        };
        if let Some(rule) = &role.address_rule
            && passes(&restriction)
        {
            restriction = Some(if rule.is_effective_allowlist {
                Restriction::IpAllowlist
            } else {
                Restriction::None
            });
        }
        if role.group_rule.is_some() && passes(&restriction) {
            restriction = Some(self.group_restriction());
        }
        if restriction.is_none() && (member.may_reject || member.controls_access()) {
            // A module sets the consumer only through `authenticate`.
            self.may_have_consumer |= !member.is_module();
            restriction = Some(Restriction::Code);
        }
        restriction
    }

    /// Simulates an authentication plugin. The client sends no credential, but one of the `earlier`
    /// plugins may add a configured (constant) credential to the request.
    fn simulate_auth(
        &mut self,
        authenticator: &ChainMember<'_>,
        earlier: &[ChainMember<'_>],
    ) -> Restriction {
        self.may_have_consumer = true;
        let constants = constants_for(earlier, authenticator);
        let may_receive_moved = may_receive_moved_constant(authenticator, earlier);
        // An earlier plugin adds a valid credential, so every client passes as that credential's
        // consumer.
        if let Some(constant) = constants.iter().find(|constant| constant.is_accepted()) {
            if !self.has_supplied_credential {
                self.anonymous_consumer = constant.consumer().map(str::to_owned);
            }
            self.has_supplied_credential = true;
            let is_only_credential =
                authenticator.requires_credential() && constants.len() == 1 && !may_receive_moved;
            return allowed_routes_restriction(
                authenticator,
                constant.consumer().filter(|_| is_only_credential),
            );
        }
        if authenticator.requires_credential() {
            let declared = authenticator.role.login.as_ref();
            let may_admit_anonymous =
                authenticator.is_module() && self.anonymous_consumer.is_some();
            if declared.is_none_or(|auth| auth.fails_open)
                || may_receive_moved
                || may_admit_anonymous
            {
                return Restriction::UncertainAuth;
            }
            self.is_rejected |= authenticator.condition.is_none();
            return Restriction::Authentication;
        }
        // From here on, authentication is optional, so the only question is which consumer the
        // client gets.
        if self.has_supplied_credential {
            return Restriction::None;
        }
        if may_receive_moved {
            // The consumer of that credential would replace the anonymous one.
            self.anonymous_consumer = None;
            self.has_supplied_credential = true;
            return Restriction::None;
        }
        let anonymous = authenticator.plugged.consumer.as_deref();
        if self.anonymous_consumer.is_none() {
            self.anonymous_consumer = anonymous.map(str::to_owned);
        }
        allowed_routes_restriction(authenticator, anonymous)
    }

    /// Returns the restriction for a plugin that authorizes by consumer group, such as `acl`.
    fn group_restriction(&self) -> Restriction {
        match &self.anonymous_consumer {
            _ if self.is_rejected => Restriction::None,
            Some(anonymous_consumer) => Restriction::AnonymousGroups(anonymous_consumer.clone()),
            None if self.may_have_consumer => Restriction::Code,
            None => Restriction::MissingConsumer,
        }
    }
}

/// Returns the restriction for an authentication plugin that assigns `consumer` to unauthenticated
/// clients. Only built-in plugins are known to enforce the consumer's `routes` allowlist, so other
/// plugins count as unrestricted.
fn allowed_routes_restriction(
    authenticator: &ChainMember<'_>,
    consumer: Option<&str>,
) -> Restriction {
    match consumer {
        Some(name) if authenticator.is_built_in => Restriction::AnonymousRoutes(name.to_owned()),
        _ => Restriction::None,
    }
}

/// Returns whether one earlier plugin sets a constant value and a second one may move it to a
/// credential location of `authenticator`, for example by renaming a header.
fn may_receive_moved_constant(
    authenticator: &ChainMember<'_>,
    earlier: &[ChainMember<'_>],
) -> bool {
    earlier.iter().enumerate().any(|(position, mover)| {
        let reads_constant = |input: &Input| {
            let mut outputs = earlier[..position]
                .iter()
                .flat_map(|setter| &setter.role.outputs);
            outputs.any(|output| output.constant.is_some() && output.affects(&input.fact))
        };
        let sets_credential = |output: &Output| {
            output.effect == Effect::Provides && authenticator.has_credential(&output.fact)
        };
        mover.auth.is_none()
            && mover.role.outputs.iter().any(sets_credential)
            && mover.inputs().any(reads_constant)
    })
}
