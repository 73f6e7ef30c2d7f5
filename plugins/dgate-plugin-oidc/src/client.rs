//! An OIDC client (relying party) and its sessions.
//!
//! Plugin instances with identical settings share a client, so a login or refresh applies to all
//! their routes. Clients that would receive identical tokens also share a session cookie and
//! refresh history.

use crate::assurance::Assurance;
use crate::config::OidcConfig;
use crate::cookies::{self, CookieJar, MAX_CHUNKED_VALUE};
use crate::failure::Failure;
use crate::history::{MAX_SESSION_BYTES, RefreshHistory};
use crate::logouts::{Logouts, Registration};
use crate::provider::{Provider, ProviderMetadata};
use crate::refresher::Refresher;
use crate::seal::CookieCipher;
use crate::session::{Session, SessionData, SessionId, session_id};
use crate::site::Site;
use crate::time::now;
use aws_lc_rs::digest::{SHA256, digest};
use dgate_core::expiring::{Entry, ExpiringCache};
use dgate_core::{BoxError, Setup};
use http::HeaderValue;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

/// The size of the decrypted session cache, in bytes.
const SESSION_CACHE_BYTES: u64 = 32 * 1024 * 1024;
const SESSION: &str = "session";

/// This node's clients, keyed by a digest of their settings. Requests with a valid session never
/// take the lock.
#[derive(Default)]
pub(crate) struct Clients(Mutex<HashMap<Vec<u8>, Weak<Client>>>);

pub(crate) struct Client {
    /// The first instance's configuration. `emails` can differ between instances and is not used
    /// here.
    pub(crate) config: OidcConfig,
    /// The session cookie's name without its prefix. Also prefixes the `state` parameter.
    pub(crate) name: String,
    /// A short digest of all settings, which distinguishes clients that share a cookie name.
    pub(crate) settings_id: String,
    /// The namespace, issuer and client ID, which scope logouts.
    pub(crate) registration: Registration,
    /// The required strength and recency of a login.
    pub(crate) assurance: Assurance,
    cookie_domain: Option<Arc<str>>,
    pub(crate) cipher: CookieCipher,
    pub(crate) provider: Provider,
    /// Whether the provider requires a different client authentication method than its discovery
    /// document suggests.
    pub(crate) uses_other_auth_method: AtomicBool,
    pub(crate) history: Arc<RefreshHistory>,
    pub(crate) refresher: Arc<Refresher>,
    pub(crate) logouts: Arc<Logouts>,
    session_cache: ExpiringCache<SessionId, Arc<Session>>,
}

/// The paths that the plugin serves below `path`.
#[derive(Clone, Copy)]
pub(crate) enum Endpoint {
    Login,
    Callback,
    Logout,
    BackChannelLogout,
}

impl Endpoint {
    pub(crate) const ALL: [Self; 4] = [
        Self::Login,
        Self::Callback,
        Self::Logout,
        Self::BackChannelLogout,
    ];

    fn suffix(self) -> &'static str {
        match self {
            Self::Login => "/login",
            Self::Callback => "/callback",
            Self::Logout => "/logout",
            Self::BackChannelLogout => "/backchannel-logout",
        }
    }
}

/// Returns the settings that determine which tokens a client receives. Clients with equal values
/// can share a cookie. The cookie key is derived from this value, so changing its format would
/// invalidate all sessions.
fn token_settings(config: &OidcConfig, namespace: &str) -> Value {
    let mut settings = vec![
        json!(namespace),
        json!(config.issuer),
        json!(config.client_id),
        json!(config.scopes),
        json!(config.forward_token),
    ];
    if !config.parameters.is_empty() || config.cookie_domain.is_some() {
        settings.extend([json!(config.parameters), json!(config.cookie_domain)]);
    }
    settings.into()
}

/// A session zone is as separate as a namespace. The names of namespaces contain no slash.
fn zoned_namespace(namespace: &str, config: &OidcConfig) -> String {
    match &config.session_zone {
        Some(zone) => format!("{namespace}/{zone}"),
        None => namespace.to_owned(),
    }
}

fn sha256(settings: &Value) -> Vec<u8> {
    digest(&SHA256, settings.to_string().as_bytes())
        .as_ref()
        .to_vec()
}

fn short_hex(digest: &[u8]) -> String {
    digest[..4]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

impl Clients {
    pub(crate) fn get_or_create(
        &self,
        config: OidcConfig,
        setup: &Setup,
    ) -> Result<Arc<Client>, BoxError> {
        setup.owns_cookies(cookies::PREFIX);
        let namespace = zoned_namespace(&setup.namespace, &config);
        let token_settings = token_settings(&config, &namespace);
        let all_settings = json!([
            token_settings,
            config.client_secret,
            config.session,
            config.path,
            config.groups_claim,
            config.logout_url,
            config.after_logout,
            config.internal_url,
            config.callback_host,
            config.bearer_audiences
        ]);
        let token_digest = sha256(&token_settings);
        let settings_digest = sha256(&all_settings);
        let mut clients = self.0.lock();
        clients.retain(|_, client| client.strong_count() > 0);
        if let Some(client) = clients.get(&settings_digest).and_then(Weak::upgrade) {
            return Ok(client);
        }
        let name = short_hex(&token_digest);
        let sibling = clients
            .values()
            .filter_map(Weak::upgrade)
            .find(|client| client.name == name);
        let history = sibling.map_or_else(
            || Arc::new(RefreshHistory::new()),
            |client| client.history.clone(),
        );
        history
            .groups_claims
            .lock()
            .insert(config.groups_claim.clone());
        let client = Arc::new(Client {
            name,
            settings_id: short_hex(&settings_digest),
            registration: Registration::new(&namespace, &config),
            assurance: Assurance::from_parameters(&config.parameters),
            cookie_domain: config.cookie_domain.as_deref().map(Arc::from),
            cipher: CookieCipher::new(setup.secret_key(), token_digest)?,
            provider: Provider::new(&config, setup)?,
            uses_other_auth_method: AtomicBool::new(false),
            history,
            refresher: setup.shared(|| Refresher::new(&setup.records()))?,
            logouts: setup.shared(|| Logouts::new(setup.records()))?,
            session_cache: ExpiringCache::with_weight(SESSION_CACHE_BYTES, MAX_SESSION_BYTES),
            config,
        });
        clients.insert(settings_digest, Arc::downgrade(&client));
        Ok(client)
    }

    /// Selects the client for the `/login` endpoint. Routes may add `parameters` for step-up
    /// authentication, which a plain login link should not trigger.
    pub(crate) fn with_fewest_parameters(&self, client: &Arc<Client>) -> Arc<Client> {
        let config = &client.config;
        let candidates = self.matching(|other| {
            other.registration == client.registration
                && other.config.client_secret == config.client_secret
                && other.config.path == config.path
                && other.config.cookie_domain == config.cookie_domain
                && other.config.callback_host == config.callback_host
                && other.config.parameters.len() < config.parameters.len()
        });
        let simplest = candidates
            .into_iter()
            .min_by_key(|other| (other.config.parameters.len(), other.settings_id.clone()));
        simplest.unwrap_or_else(|| client.clone())
    }

    pub(crate) fn with_name(&self, name: &str) -> Vec<Arc<Client>> {
        self.matching(|client| client.name == name)
    }

    pub(crate) fn matching(&self, matches: impl Fn(&Client) -> bool) -> Vec<Arc<Client>> {
        let clients = self.0.lock();
        let alive = clients.values().filter_map(Weak::upgrade);
        alive.filter(|client| matches(client)).collect()
    }
}

impl Client {
    pub(crate) fn endpoint_path(&self, endpoint: Endpoint) -> String {
        format!("{}{}", self.config.path, endpoint.suffix())
    }

    pub(crate) fn endpoint_at(&self, path: &str) -> Option<Endpoint> {
        let suffix = path.strip_prefix(&self.config.path)?;
        Endpoint::ALL
            .into_iter()
            .find(|endpoint| endpoint.suffix() == suffix)
    }

    /// Applies this client's cookie domain to `site`. The other methods expect a site prepared this
    /// way.
    pub(crate) fn site(&self, site: Site) -> Site {
        site.with_cookie_domain(self.cookie_domain.as_ref())
    }

    /// The redirect URI to which the provider sends the browser.
    pub(crate) fn callback_url(&self, site: &Site) -> String {
        let shared_host = self
            .config
            .callback_host
            .as_ref()
            .filter(|_| site.cookie_domain.is_some());
        let shared_site = shared_host.and_then(|host| site.on_host(host));
        shared_site
            .as_ref()
            .unwrap_or(site)
            .url(&self.endpoint_path(Endpoint::Callback))
    }

    pub(crate) async fn provider_metadata(&self) -> Result<Arc<ProviderMetadata>, Failure> {
        self.provider.provider_metadata(&self.config).await
    }

    /// The session of a request, unless it has ended.
    pub(crate) fn session(&self, site: &Site, jar: &CookieJar) -> Option<Arc<Session>> {
        let is_alive = |session: &Arc<Session>| {
            now() < self.session_end(&session.content) && !session.is_logged_out(&self.logouts)
        };
        jar.get_chunked(site, &self.name)
            .find_map(|cookie| self.decrypt_session(&cookie, site.scope()).filter(is_alive))
    }

    /// Returns the session's expiry, capped because a client with a longer `session` may have
    /// issued the cookie.
    fn session_end(&self, content: &SessionData) -> u64 {
        let max_duration = self.config.session.get().as_millis() as u64;
        content
            .ends_at
            .min(content.began.saturating_add(max_duration))
    }

    /// The session in a cookie, from the cache or by decrypting it. It may have ended.
    pub(crate) fn decrypt_session(&self, cookie: &[u8], scope: &str) -> Option<Arc<Session>> {
        let id = session_id(cookie)?;
        if let Some(cached) = self.session_cache.get(&id)
            && cached.cookie.as_bytes() == cookie
            && cached.scope.eq_ignore_ascii_case(scope)
        {
            return Some(cached);
        }
        let content = self.cipher.open(SESSION, scope, cookie)?;
        let cookie = str::from_utf8(cookie).ok()?;
        self.cache_session(cookie.to_owned(), scope, content)
    }

    fn cache_session(
        &self,
        cookie: String,
        scope: &str,
        content: SessionData,
    ) -> Option<Arc<Session>> {
        let session = Arc::new(Session::new(
            cookie,
            scope,
            content,
            &self.config,
            &self.registration,
        )?);
        let entry = Entry::new(session.clone()).with_weight(session.weight.into());
        self.session_cache.insert(session.id, entry);
        Some(session)
    }

    /// Encrypts and caches a session for new tokens.
    pub(crate) fn new_session(
        &self,
        scope: &str,
        content: SessionData,
    ) -> Result<Arc<Session>, Failure> {
        let cookie = self
            .cipher
            .seal(SESSION, scope, &content)
            .map_err(|error| Failure::Unavailable(error.to_string()))?;
        if cookie.len() > MAX_CHUNKED_VALUE {
            return Err(Failure::Invalid(
                "the tokens are too large for cookies: configure the provider to send fewer claims or groups",
            ));
        }
        self.cache_session(cookie, scope, content)
            .ok_or(Failure::Invalid(
                "the name or the token is not valid in a header",
            ))
    }

    /// Returns the `Set-Cookie` values for a session.
    pub(crate) fn cookies_for(
        &self,
        session: &Session,
        site: &Site,
        jar: &CookieJar,
    ) -> Vec<HeaderValue> {
        let seconds = session.content.ends_at.saturating_sub(now()).div_ceil(1000);
        cookies::set_chunked(site, jar, &self.name, &session.cookie, seconds)
    }
}
