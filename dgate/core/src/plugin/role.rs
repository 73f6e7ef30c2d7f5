//! Declarations of the request data that a plugin reads and writes, and of the access control that
//! it performs. A plugin makes them through [`Setup`](super::Setup), and the gateway uses them to
//! check the plugin order on each route.

use super::behavior::Behavior;
use crate::authenticate::claims_identity;
use crate::consumer::Consumers;
use crate::key::Key;
use crate::networks::Networks;
use crate::pipeline::PipelineLayer;
use crate::wildcard::matches;
use http::HeaderName;
use ipnet::IpNet;
use std::path::PathBuf;
use std::sync::Arc;

/// A piece of request data that one plugin provides and another reads. The gateway uses these
/// dependencies to check the plugin order.
///
/// ```
/// use dgate_core::plugin::{Fact, Setup};
/// # let setup = Setup::default();
/// // In the constructor of a plugin that looks up a consumer's plan.
/// setup.needs("", Fact::Consumer);
/// setup.provides(Fact::header("X-Plan"));
/// ```
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(alias = "RequestData")]
pub enum Fact {
    /// The request's consumer, including the headers that identify it.
    Consumer,
    /// A request header, matched case-insensitively. `*` is a wildcard.
    Header(String),
    /// A query parameter. `*` is a wildcard.
    Query(String),
    /// The request body.
    Body,
    /// The service selected to handle the request.
    Service,
    /// The token usage of an LLM response.
    TokenUsage,
    /// The cost of the tokens used by an LLM response.
    TokenCost,
    /// One cookie, matched by its exact name. The `Cookie` header includes it.
    Cookie(String),
}

impl Fact {
    /// Creates a `Fact::Header` for the named header.
    pub fn header(name: impl AsRef<str>) -> Self {
        Self::Header(name.as_ref().to_owned())
    }

    /// Creates a `Fact::Query` for the named query parameter.
    pub fn query(name: impl AsRef<str>) -> Self {
        Self::Query(name.as_ref().to_owned())
    }

    /// Returns the request data that a limit's key depends on, or `None` if plugins cannot change
    /// that data.
    pub fn from_key(key: &Key) -> Option<Self> {
        match key {
            Key::Consumer | Key::Metadata(_) => Some(Self::Consumer),
            Key::Header(name) => Some(Self::header(name)),
            Key::ClientIp | Key::Route | Key::Global => None,
        }
    }

    /// Returns whether this fact is the consumer or a header that identifies it.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn is_about_consumer(&self) -> bool {
        match self {
            Self::Consumer => true,
            Self::Header(name) => {
                HeaderName::try_from(name).is_ok_and(|name| claims_identity(&name))
            }
            _ => false,
        }
    }

    /// Returns whether this fact fully covers `other`, taking wildcards into account.
    pub fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Header(this_name), Self::Header(other)) => {
                matches(&this_name.to_ascii_lowercase(), &other.to_ascii_lowercase())
            }
            (Self::Query(this_name), Self::Query(other)) => matches(this_name, other),
            (Self::Header(this_name), Self::Cookie(_)) => {
                matches(&this_name.to_ascii_lowercase(), "cookie")
            }
            _ => self == other,
        }
    }

    /// Returns whether either fact includes the other.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.includes(other) || other.includes(self)
    }
}

/// How a plugin [authenticates](super::Setup::authenticates) requests.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(alias = "Authentication")]
pub struct Login {
    /// The parts of the request in which a client can send its credential.
    pub credentials: Vec<Fact>,
    /// The scheme of a credential in the `Authorization` header, such as `basic` or `bearer`.
    pub http_scheme: Option<&'static str>,
    /// The parts of the request that a signature covers, which must not be modified before
    /// verification.
    pub signed: Vec<Fact>,
    /// Whether requests without credentials are allowed.
    pub is_optional: bool,
    /// Whether the plugin removes the credential from the request.
    pub hides_credentials: bool,
    /// Whether authentication is delegated to another service, which may read any part of the
    /// request.
    pub is_delegated: bool,
    /// Whether the delegated check receives no request headers except those in `credentials`.
    pub withholds_other_headers: bool,
    /// Whether requests are allowed when the check cannot be performed, for example because the
    /// authentication service is down.
    pub fails_open: bool,
    /// The [scopes](crate::consumer::Consumer::scopes) whose consumers the plugin accepts. An empty
    /// list means the default scope.
    pub consumer_scopes: Vec<String>,
}

impl Login {
    /// Describes authentication that requires a credential in one of the given parts of the
    /// request.
    pub const fn new(credentials: Vec<Fact>) -> Self {
        Self {
            credentials,
            http_scheme: None,
            signed: Vec::new(),
            is_optional: false,
            hides_credentials: false,
            is_delegated: false,
            withholds_other_headers: false,
            fails_open: false,
            consumer_scopes: Vec::new(),
        }
    }
}

/// A plugin instance's declarations about how it interacts with other plugins.
#[derive(Default)]
pub struct Role {
    /// The request data that the plugin reads.
    pub inputs: Vec<Input>,
    /// The original client headers that the plugin's placeholders read, each with its field's JSON
    /// pointer.
    pub sent_headers: Vec<(String, String)>,
    /// The request data that the plugin changes, in order.
    pub outputs: Vec<Output>,
    /// The plugin's other behaviors, each with the JSON pointer of the field that enables it.
    pub behaviors: Vec<(String, Behavior)>,
    /// How the plugin authenticates requests.
    pub login: Option<Login>,
    /// Predicts how this authentication plugin treats another plugin's constant. If absent, all
    /// constants are assumed to be rejected.
    pub recognizer: Option<CredentialMatcher>,
    /// The consumer groups that the plugin allows or denies.
    pub group_rule: Option<GroupRule>,
    /// The IP addresses that the plugin allows or denies.
    pub address_rule: Option<AddressRule>,
    /// The directory that the plugin serves files from.
    pub folder: Option<ServedFolder>,
    /// Whether the plugin responds to every request, so that later plugins never run.
    pub always_responds: bool,
    /// Whether the plugin always responds with an error, so that skipping later plugins grants no
    /// access.
    pub always_rejects: bool,
    /// The layers to place around each authentication plugin that moves in front of this plugin.
    pub auth_observer: Option<AuthenticationObserver>,
    /// A JSON pointer and a warning, reported if all of the plugin's routes require authentication.
    pub warning_if_authenticated: Option<(String, String)>,
}

/// A function that predicts how an authentication plugin would treat a credential value. It runs
/// while the configuration is compiled, so it must be fast.
pub type CredentialMatcher = Arc<dyn Fn(&Fact, &str, &Consumers) -> CredentialMatch + Send + Sync>;

/// How an authentication plugin would treat a potential credential.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialMatch {
    /// The plugin does not treat the value as a credential.
    Ignored,
    /// The plugin rejects the request.
    Refused,
    /// The plugin would accept the credential, subject to password or signature verification.
    /// Contains the consumer's name, if known.
    Accepted(Option<String>),
}

/// An access rule that allows or denies consumers by group membership.
#[derive(Clone, Debug)]
pub struct GroupRule {
    /// The allowed groups. Unless the list is empty, a consumer must belong to at least one.
    pub allow: Vec<String>,
    /// The denied groups. A consumer that belongs to any of them is rejected.
    pub deny: Vec<String>,
}

impl GroupRule {
    /// Returns whether a consumer with the given groups is allowed. Uses a linear search, which is
    /// faster than hashing for short lists.
    #[inline]
    pub fn allows(&self, groups: &[String]) -> bool {
        let is_in_any = |listed: &[String]| groups.iter().any(|group| listed.contains(group));
        !is_in_any(&self.deny) && (self.allow.is_empty() || is_in_any(&self.allow))
    }

    /// Returns whether this rule rejects every consumer that `other` rejects.
    pub fn is_as_strict_as(&self, other: &Self) -> bool {
        let denies_all = other.deny.iter().all(|group| self.deny.contains(group));
        let allows_no_more =
            !self.allow.is_empty() && self.allow.iter().all(|group| other.allow.contains(group));
        denies_all && (other.allow.is_empty() || allows_no_more)
    }
}

/// An access rule that allows or denies clients by IP address.
pub struct AddressRule {
    /// The allowed networks. An empty list allows all addresses.
    pub allow: Vec<String>,
    /// The denied networks.
    pub deny: Vec<String>,
    /// Whether `allow` is an effective allowlist: not empty, and not covering all of IPv4 or IPv6.
    pub is_effective_allowlist: bool,
}

impl AddressRule {
    pub(super) fn new(allow: &[IpNet], deny: &[IpNet]) -> Self {
        let text = |network: &IpNet| {
            if network.prefix_len() == network.max_prefix_len() {
                return network.addr().to_string();
            }
            network.to_string()
        };
        let allowed = Networks::new(allow.iter().copied());
        Self {
            allow: allow.iter().map(text).collect(),
            deny: deny.iter().map(text).collect(),
            is_effective_allowlist: !allowed.is_empty() && !allowed.covers_address_family(),
        }
    }
}

/// A folder whose files a plugin serves.
pub struct ServedFolder {
    /// The path as written in the configuration.
    pub written: PathBuf,
    /// The result of [`Setup::path`](super::Setup::path).
    pub resolved: PathBuf,
}

/// A fact that a plugin reads.
pub struct Input {
    /// The JSON pointer of the configuration field that creates the dependency.
    pub pointer: String,
    /// The request data that is read.
    pub fact: Fact,
    /// How the plugin depends on the data.
    pub dependence: FactDependency,
}

/// How a plugin depends on a fact.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum FactDependency {
    /// The plugin requires an earlier plugin to provide the data.
    Needs,
    /// The plugin reads the data at its position in the stack, but also works without it.
    Reads,
    /// Like `Reads`, but the plugin can also read credentials that authentication has removed.
    ReadsEvenIfHidden,
    /// The plugin reads the data after all request modifiers, so its position does not matter.
    ReadsLater,
}

/// A fact that a plugin changes.
pub struct Output {
    /// The request data that is changed.
    pub fact: Fact,
    /// The parts of the data that remain unchanged.
    pub except: Vec<Fact>,
    /// How the plugin changes the data.
    pub effect: Effect,
    /// The value, if it is the same for all requests. It may be secret.
    pub constant: Option<String>,
}

impl Output {
    /// Returns whether this output changes any part of `fact`.
    pub fn affects(&self, fact: &Fact) -> bool {
        self.fact.overlaps(fact) && !self.except.iter().any(|exception| exception.includes(fact))
    }
}

/// How a plugin changes a piece of request data, such as a header.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The plugin sets a value for later plugins to read.
    Provides,
    /// The plugin sets a constant default when the client sends no value.
    SetsDefault,
    /// The plugin sets a constant, replacing any value from the client.
    SetsConstant,
    /// The plugin removes the value, or replaces it with one intended only for the upstream.
    Overwrites,
}

/// A pair of layers placed around an authentication plugin to detect failures. A request that
/// reaches the first layer but not the second has failed authentication.
#[non_exhaustive]
#[derive(Clone)]
pub struct AuthenticationObserver {
    /// The layer that runs before authentication.
    pub before: PipelineLayer,
    /// The layer that runs after successful authentication.
    pub after: PipelineLayer,
}

impl AuthenticationObserver {
    /// Creates a pair of layers, with `before` outside the authentication plugin and `after` inside
    /// it.
    pub fn new(before: PipelineLayer, after: PipelineLayer) -> Self {
        Self { before, after }
    }
}
