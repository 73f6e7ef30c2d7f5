//! The `basic-auth` plugin authenticates consumers by user name and password (RFC 7617).
//!
//! ```
//! use dgate_core::consumer::{BasicCredential, Consumer, Consumers, Credential};
//! use dgate_core::{Body, Exchange, HookLayer, Pipeline};
//! use dgate_plugin_basic_auth::{BasicAuth, BasicAuthConfig};
//! use tower::ServiceExt;
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), dgate_core::BoxError> {
//! let password = Credential::Basic(BasicCredential::new("ann", "open sesame"));
//! let consumers = Consumers::new(vec![Consumer::new("ann", vec![password])]).expect("one user");
//! let basic_auth = BasicAuth::new(BasicAuthConfig::default())?.among(consumers.into());
//! let stack = Pipeline::builder()
//!     .layer(HookLayer::plugin(basic_auth))
//!     .service(Pipeline::handler(|_: Exchange| async { "hello" }));
//! let request = http::Request::get("/").header("authorization", "Basic YW5uOm9wZW4gc2VzYW1l");
//! assert_eq!(stack.oneshot(request.body(Body::empty())?).await?.status(), 200);
//! # Ok(()) }
//! ```

mod users;

use dgate_core::authenticate::{self, Access, AuthenticationResult};
use dgate_core::consumer::{
    BasicCredential, Consumers, Credential, DEFAULT_SCOPE, Found, IdentitySource, ScopedConsumers,
};
use dgate_core::key::{Key, KeyHasher};
use dgate_core::password::{self, Limits, Verdict, Verifier};
use dgate_core::plugin::{CacheRole, CredentialMatch, Fact, Login, Placement, Sensitive};
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Guard, Plugin, Request, Setup, plugin,
};
use http::{HeaderMap, HeaderValue, header};
use schemars::JsonSchema;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use users::LocalUsers;

/// Longer passwords are rejected without hashing them.
const MAX_PASSWORD: usize = 4096;
const WRONG_CREDENTIALS: AuthenticationResult =
    AuthenticationResult::Wrong("wrong user name or password");
const MALFORMED: AuthenticationResult =
    AuthenticationResult::Wrong("the credentials are malformed");

/// Authenticates consumers by user name and password (RFC 7617).
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
// The schema enforces this rule because the gateway redacts errors from `new` when a field contains
// a secret. Schema errors are not redacted.
#[schemars(extend("allOf" = [{
    "not": {"type": "object", "required": ["users", "users_file"]},
    "x-expect": "either `users` or `users_file`",
}]))]
pub struct BasicAuthConfig {
    /// Name that browsers show when they ask for a password. Default `dgate`.
    pub realm: String,
    /// Removes the `Authorization` header before forwarding the request. Default true.
    pub hide_credentials: bool,
    /// The consumer to use for requests without credentials. If unset, such requests are rejected.
    /// Invalid credentials are always rejected.
    pub anonymous: Option<String>,
    /// Accepts the consumers in these `scopes`. If several scopes contain a credential, the first
    /// one wins. Default `[default]`.
    #[schemars(length(min = 1, max = 64))]
    pub consumer_scopes: Vec<String>,
    /// An `htpasswd` file, relative to the configuration file. If set, only the users in this file
    /// can authenticate, each as the consumer with the same name.
    pub users_file: Option<PathBuf>,
    /// The contents of an `htpasswd` file, usually `${secret:NAME}`, as an alternative to
    /// `users_file`. These users have no groups or metadata.
    #[schemars(with = "Option<Sensitive<String>>")]
    pub users: Option<String>,
}

impl Default for BasicAuthConfig {
    fn default() -> Self {
        Self {
            realm: "dgate".to_owned(),
            hide_credentials: true,
            anonymous: None,
            consumer_scopes: vec![DEFAULT_SCOPE.to_owned()],
            users_file: None,
            users: None,
        }
    }
}

impl BasicAuthConfig {
    /// Sets the realm in the `WWW-Authenticate` challenge.
    pub fn realm(mut self, realm: impl Into<String>) -> Self {
        self.realm = realm.into();
        self
    }

    /// Allows requests without credentials, and attributes them to the named consumer.
    pub fn anonymous(mut self, consumer: impl Into<String>) -> Self {
        self.anonymous = Some(consumer.into());
        self
    }
}

/// The `basic-auth` plugin, which implements HTTP Basic authentication.
///
/// Hashed passwords are verified on separate threads, which use at most half of the cores across
/// the process. Up to 128 requests can queue for 5 seconds, with at most 16 from one IP address.
/// Further requests receive 503 `overloaded`. Successful verifications are cached for 60 seconds.
#[derive(Clone, Debug)]
pub struct BasicAuth {
    access: Access,
    anonymous: Option<String>,
    hide: bool,
    local_users: Option<LocalUsers>,
}

impl BasicAuth {
    /// Creates the plugin.
    ///
    /// # Errors
    /// The realm is not valid in a header, or both `users` and `users_file` are set.
    pub fn new(config: BasicAuthConfig) -> Result<Self, FieldError> {
        Self::create(config, &Setup::default())
    }

    fn create(config: BasicAuthConfig, setup: &Setup) -> Result<Self, FieldError> {
        let quoted = config.realm.replace('\\', r"\\").replace('"', "\\\"");
        let challenge = format!("Basic realm=\"{quoted}\", charset=\"UTF-8\"");
        let challenge = match HeaderValue::from_bytes(challenge.as_bytes()) {
            Ok(challenge) if config.realm.is_ascii() => challenge,
            _ => {
                return Err(FieldError::new(
                    "/realm",
                    "expected printable ASCII characters",
                ));
            }
        };
        Ok(Self {
            access: Access::new(challenge)
                .anonymous(config.anonymous.clone())
                .consumer_scopes(config.consumer_scopes.clone()),
            local_users: LocalUsers::from_config(&config, setup)?,
            anonymous: config.anonymous,
            hide: config.hide_credentials,
        })
    }

    /// Authenticates against the given consumers instead of the route's consumers. Use this in
    /// stacks outside a gateway.
    #[doc(alias = "with_consumers")]
    pub fn among(mut self, consumers: Arc<Consumers>) -> Self {
        self.access = self.access.among(consumers);
        self
    }

    /// Looks up a user's consumer and credential. For an unknown user, returns another user's
    /// credential, so that verification takes the same time.
    fn find_user<'a>(
        &'a self,
        ctx: &'a Exchange,
        local_users: &'a Option<Arc<Consumers>>,
        name: &str,
    ) -> Option<(Option<Found<'a>>, &'a BasicCredential)> {
        let consumers = match local_users {
            Some(users) => users.in_scopes(&[]),
            None => self.access.scoped_consumers(ctx)?,
        };
        let found = consumers.by_username(name);
        match found.as_ref().map(|found| found.credential) {
            Some(Credential::Basic(basic)) => Some((found, basic)),
            _ => Some((None, consumers.any_password()?)),
        }
    }

    /// Returns the users from `users` or `users_file`, if either is configured.
    fn current_users(&self) -> Result<Option<Arc<Consumers>>, Error> {
        let unreadable = || {
            Error::new(ErrorKind::AuthUnavailable)
                .with_cause("the `basic-auth` plugin's `users_file` cannot be read")
        };
        let Some(local_users) = &self.local_users else {
            return Ok(None);
        };
        let users = local_users.get().ok_or_else(unreadable)?;
        Ok(Some(users))
    }

    /// Builds the proof for a verified user. Users from `users_file` inherit the groups and
    /// metadata of the consumer with the same name. Inline `users` do not, because their author may
    /// lack permission to manage consumers.
    fn build_proof(&self, ctx: &Exchange, found: Found<'_>) -> AuthenticationResult {
        if matches!(self.local_users, Some(LocalUsers::File(_)))
            && let Some(consumers) = self.access.consumers(ctx)
            && let Some(identity) = consumers.by_name(&found.consumer.name)
        {
            return AuthenticationResult::Of {
                identity: identity.clone(),
                credential: found.credential_id(),
            };
        }
        let mut proof = AuthenticationResult::from(found);
        if self.local_users.is_some()
            && let AuthenticationResult::Of { identity, .. } = &mut proof
        {
            Arc::make_mut(identity).source = IdentitySource::External;
        }
        proof
    }

    fn admit(
        &self,
        ctx: &Exchange,
        req: &mut Request,
        proof: AuthenticationResult,
    ) -> Result<(), Error> {
        let has_credentials = !matches!(proof, AuthenticationResult::Missing);
        self.access.admit(ctx, req.headers_mut(), proof)?;
        if self.hide && has_credentials {
            authenticate::hide(ctx, req.headers_mut(), &header::AUTHORIZATION);
        }
        Ok(())
    }
}

/// The credentials of a request.
enum PresentedCredentials {
    Missing,
    Malformed,
    User { name: String, password: String },
}

/// Strips the `Basic` scheme from an `Authorization` value.
fn strip_basic_scheme(value: &[u8]) -> Option<&[u8]> {
    let (scheme, text) = value.split_first_chunk::<6>()?;
    scheme
        .eq_ignore_ascii_case(b"basic ")
        .then(|| text.trim_ascii())
}

/// Reads the user name and the password. Headers with other schemes are for other plugins.
fn read_credentials(ctx: &Exchange, headers: &HeaderMap) -> PresentedCredentials {
    let values = authenticate::original_header_values(ctx, headers, &header::AUTHORIZATION);
    let mut credentials = values
        .iter()
        .filter_map(|value| strip_basic_scheme(value.as_bytes()));
    let Some(text) = credentials.next() else {
        return PresentedCredentials::Missing;
    };
    if credentials.next().is_some() {
        return PresentedCredentials::Malformed;
    }
    match password::decode_basic_credentials(text) {
        Some((name, password)) if password.len() <= MAX_PASSWORD => {
            PresentedCredentials::User { name, password }
        }
        _ => PresentedCredentials::Malformed,
    }
}

/// Shared by the whole process, because all routes and namespaces use the same cores.
static VERIFIER: LazyLock<Verifier> = LazyLock::new(|| {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    Verifier::new(Limits {
        max_concurrent: (cores / 2).max(1),
        waiting: 128,
        max_queued_per_client: 16,
    })
});

/// Whether the password can be accepted without slow hashing, because it is cached or matches a
/// plaintext credential.
fn passes_fast_check(basic: &BasicCredential, password: &str) -> bool {
    match (&basic.password_hash, &basic.password) {
        (Some(hash), _) => VERIFIER.is_known(hash, password),
        // Plaintext credentials only come from embedding applications and are never stored.
        (None, Some(plain)) => Sha256::digest(plain) == Sha256::digest(password),
        (None, None) => false,
    }
}

/// Verifies a password. For an unknown user, `exists` is false and `basic` is another user's
/// credential. Verification then takes the same time, but always fails.
async fn verify(
    basic: &BasicCredential,
    password: String,
    exists: bool,
    ctx: &Exchange,
) -> Verdict {
    /// For IPv6, a client is a /64 network.
    static CLIENTS: LazyLock<KeyHasher> = LazyLock::new(|| KeyHasher::new(Key::ClientIp));
    match &basic.password_hash {
        // Shadow requests must not occupy the verification queue.
        Some(_) if ctx.is_shadow() => {
            ctx.discard_shadow();
            Verdict::Busy
        }
        Some(hash) => {
            let client = CLIENTS.of(ctx, &HeaderMap::new());
            VERIFIER.verify(hash, password, exists, client).await
        }
        None if exists && passes_fast_check(basic, &password) => Verdict::Right,
        None => Verdict::Wrong,
    }
}

/// Classifies a constant `Authorization` value set by another plugin. Only the user name is
/// checked.
fn recognize(
    value: &str,
    consumers: ScopedConsumers<'_>,
    local_users: Option<&LocalUsers>,
) -> CredentialMatch {
    let Some(text) = strip_basic_scheme(value.as_bytes()) else {
        return CredentialMatch::Ignored;
    };
    let Some((name, _)) = password::decode_basic_credentials(text) else {
        return CredentialMatch::Refused;
    };
    if let Some(local_users) = local_users {
        // A file that is currently unreadable may still contain the user.
        let lacks_user = local_users
            .get()
            .is_some_and(|users| users.owner_of_username(&name).is_none());
        if lacks_user {
            return CredentialMatch::Refused;
        }
        return CredentialMatch::Accepted(None);
    }
    match consumers.owner_of_username(&name) {
        Some(owner) => CredentialMatch::Accepted(Some(owner.to_owned())),
        None => CredentialMatch::Refused,
    }
}

#[plugin]
impl Plugin for BasicAuth {
    const NAME: &'static str = "basic-auth";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::AccessControl;
    const CONSUMERS: bool = true;
    type Config = BasicAuthConfig;

    fn new(config: BasicAuthConfig, setup: &Setup) -> Result<Self, BoxError> {
        if setup.is_layer()
            && let Some(users) = &config.users
        {
            dgate_core::plugin::reject_secret_reference("/users", users)?;
        }
        let mut login = Login::new(vec![Fact::header(header::AUTHORIZATION)]);
        login.http_scheme = Some("basic");
        login.is_optional = config.anonymous.is_some();
        login.hides_credentials = config.hide_credentials;
        login.consumer_scopes.clone_from(&config.consumer_scopes);
        setup.authenticates(login);
        let scopes = config.consumer_scopes.clone();
        let plugin = Self::create(config, setup)?;
        let local_users = plugin.local_users.clone();
        setup.recognizes(Arc::new(move |_, value, consumers| {
            recognize(value, consumers.in_scopes(&scopes), local_users.as_ref())
        }));
        setup.provides(Fact::Consumer);
        Ok(plugin)
    }

    fn consumer(&self) -> Option<&str> {
        self.anonymous.as_deref()
    }

    /// The synchronous fast path. Defers to `request_modifier` if a password must be hashed or the
    /// users file must be checked for changes.
    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        let proof = match read_credentials(ctx, req.headers()) {
            PresentedCredentials::Missing => AuthenticationResult::Missing,
            PresentedCredentials::Malformed => MALFORMED,
            PresentedCredentials::User { .. }
                if self.local_users.as_ref().is_some_and(LocalUsers::is_due) =>
            {
                return Ok(Guard::Undecided);
            }
            PresentedCredentials::User { name, password } => {
                if self.local_users.is_none() {
                    self.access.require_consumers(ctx)?;
                }
                match self.find_user(ctx, &self.current_users()?, &name) {
                    None => WRONG_CREDENTIALS,
                    Some((Some(found), basic)) if passes_fast_check(basic, &password) => {
                        self.build_proof(ctx, found)
                    }
                    Some(_) => return Ok(Guard::Undecided),
                }
            }
        };
        self.admit(ctx, req, proof)?;
        Ok(Guard::Passed)
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        let PresentedCredentials::User { name, password } = read_credentials(ctx, req.headers())
        else {
            return Err(Error::new(ErrorKind::Internal).into()); // the guard decides all others
        };
        if let Some(LocalUsers::File(file)) = &self.local_users {
            file.refresh().await;
        }
        let local_users = self.current_users()?;
        let proof = match self.find_user(ctx, &local_users, &name) {
            None => WRONG_CREDENTIALS,
            Some((Some(found), basic)) if passes_fast_check(basic, &password) => {
                self.build_proof(ctx, found)
            }
            Some((found, basic)) => match verify(basic, password, found.is_some(), ctx).await {
                Verdict::Right => {
                    found.map_or(WRONG_CREDENTIALS, |found| self.build_proof(ctx, found))
                }
                Verdict::Wrong => WRONG_CREDENTIALS,
                Verdict::Busy => {
                    return Err(Error::new(ErrorKind::Overloaded)
                        .with_detail("too many passwords are being verified")
                        .with_header(header::RETRY_AFTER, HeaderValue::from_static("1"))
                        .into());
                }
            },
        };
        self.admit(ctx, &mut req, proof)?;
        Ok(req)
    }
}
