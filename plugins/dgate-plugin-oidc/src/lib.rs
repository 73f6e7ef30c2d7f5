//! The `oidc` plugin signs users in through an OpenID Connect provider, using the authorization
//! code flow with PKCE. Sessions are stored in encrypted cookies. The gateway stores only logouts
//! and, in a cluster, recent token refreshes.
//!
//! - `config`, `claims`, `user`, `admission`, `assurance`: settings and access control
//! - `site`, `cookies`, `seal`, `session`, `browser`: browser-side state
//! - `provider`, `internal`, `verifier`, `requests`, `tokens`, `failure`: the provider and its
//!   tokens
//! - `client`, `refresh`, `history`: the sessions of one registered OIDC client
//! - `refresher`, `logouts`: state shared across a cluster
//! - `endpoints`, `login`, `logout`, `back_channel`, `pages`: the plugin's HTTP endpoints
//! - `bearer`: requests with a token in place of a session

mod admission;
mod assurance;
mod back_channel;
mod bearer;
mod browser;
mod claims;
mod client;
mod config;
mod cookies;
mod endpoints;
mod failure;
mod history;
mod internal;
mod login;
mod logout;
mod logouts;
mod pages;
mod provider;
mod refresh;
mod refresher;
mod requests;
mod seal;
mod session;
mod site;
mod time;
mod tokens;
mod user;
mod verifier;

pub use config::{ForwardToken, OidcConfig};

use admission::EmailAllowlist;
use browser::BrowserRequest;
use client::{Client, Clients, Endpoint};
use cookies::CookieJar;
use dgate_core::authenticate::{Access, unauthorized};
use dgate_core::plugin::{CacheRole, Fact, Login, Placement};
use dgate_core::reply::ResponseCause;
use dgate_core::{
    BoxError, Error, ErrorKind, Exchange, Flow, Guard, Interrupt, Pipeline, Plugin, Request,
    Response, Setup, plugin,
};
use endpoints::EndpointService;
use http::{HeaderValue, header};
use pages::Link;
use parking_lot::Mutex;
use refresh::{InstanceId, PendingRenewals, Renewal, SessionStatus};
use session::Session;
use site::Site;
use std::sync::Arc;
use time::now;
use user::User;

/// A 401 response needs a challenge (RFC 9110 §11.6.1). Browsers show no dialog for this one.
const CHALLENGE: HeaderValue = HeaderValue::from_static("OIDC realm=\"dgate\"");

/// The `oidc` plugin, which signs users in through an OpenID Connect provider.
pub struct Oidc {
    client: Arc<Client>,
    clients: Arc<Clients>,
    emails: EmailAllowlist,
    access: Access,
}

/// Marks a browser request, so that a 403 is rendered as a page with this logout link. Also applies
/// to later plugins such as `acl`. The link is taken when the page is rendered.
struct ForbiddenPage(Mutex<Option<Link>>);

#[plugin]
impl Plugin for Oidc {
    const NAME: &'static str = "oidc";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::AccessControl;
    /// The plugin identifies the consumer, so it must run before a rollout that assigns traffic by
    /// consumer.
    const CONSUMERS: bool = true;
    type Config = OidcConfig;

    fn new(config: OidcConfig, setup: &Setup) -> Result<Self, BoxError> {
        if setup.is_layer()
            && let Some(secret) = &config.client_secret
        {
            dgate_core::plugin::reject_secret_reference("/client_secret", secret)?;
        }
        let mut credentials = vec![Fact::header(header::COOKIE)];
        if !config.bearer_audiences.is_empty() {
            credentials.push(Fact::header(header::AUTHORIZATION));
        }
        let mut login = Login::new(credentials);
        login.http_scheme = Some("bearer");
        setup.authenticates(login);
        setup.provides(Fact::Consumer);
        if config.forward_token != ForwardToken::None {
            setup.provides(Fact::header(header::AUTHORIZATION));
        }
        let config = config.checked(setup)?;
        let emails = EmailAllowlist::parse(&config.emails)?;
        setup.needs_gateway("", "sessions are valid only in this process, until it ends");
        let clients = setup.shared(|| Ok(Clients::default()))?;
        let client = clients.get_or_create(config, setup)?;
        warn_of_missing_callback(&client, setup);
        let plugin = Self {
            client,
            clients,
            emails,
            access: Access::new(CHALLENGE),
        };
        for endpoint in Endpoint::ALL {
            let path = plugin.client.endpoint_path(endpoint);
            setup.serve_path("/path", &path, Pipeline::of(plugin.service(endpoint)))?;
        }
        Ok(plugin)
    }

    /// The synchronous fast path for sessions that need no refresh.
    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        if self.client.endpoint_at(req.uri().path()).is_some() {
            return Ok(Guard::Undecided);
        }
        let site = self.client.site(Site::from_request(ctx, req)?);
        let jar = CookieJar::from_headers(ctx, req.headers());
        let Some(session) = self.client.session(&site, &jar) else {
            return Ok(Guard::Undecided);
        };
        if session.needs_refresh(now()) {
            return Ok(Guard::Undecided);
        }
        self.admit_session(ctx, req, &site, &session)?;
        Ok(Guard::Passed)
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        if let Some(endpoint) = self.client.endpoint_at(req.uri().path()) {
            let response = self.service(endpoint).serve(ctx, req).await?;
            return Err(Interrupt::reply(response));
        }
        let browser = BrowserRequest::new(&self.client, ctx, &req)?;
        if let Some(session) = self.current_session(ctx, &browser).await? {
            self.admit_session(ctx, &mut req, &browser.site, &session)?;
            return Ok(req);
        }
        if let Some(user) = bearer::user(&self.client, ctx, req.headers()).await? {
            self.admit(ctx, &mut req, &user)?;
            return Ok(req);
        }
        // A shadow request would start a login that no browser completes.
        reject_shadow(ctx)?;
        if !pages::is_navigation(&req) {
            return Err(self.login_required_error().into());
        }
        let target = site::target(ctx, &req);
        let mut redirect = login::begin(&self.client, &browser, target).await?;
        let cause = ResponseCause::from_plugin(Self::NAME, "the browser has no valid session");
        redirect.extensions_mut().insert(cause);
        Err(Interrupt::reply(redirect))
    }

    async fn response_modifier(&self, ctx: &Exchange, mut res: Response) -> Flow<Response> {
        if let Some(cookies) = PendingRenewals::deliver(ctx, self.instance()) {
            pages::set_cookies(&mut res, cookies);
        }
        Ok(res)
    }

    /// A renewed session must reach the browser even if the upstream fails.
    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        let err = with_forbidden_page(ctx, err);
        match PendingRenewals::deliver(ctx, self.instance()) {
            Some(cookies) => Err(pages::with_cookies(err, cookies)),
            None => Err(err),
        }
    }
}

impl Oidc {
    fn instance(&self) -> InstanceId {
        std::ptr::from_ref(self).addr()
    }

    fn service(&self, endpoint: Endpoint) -> EndpointService {
        EndpointService {
            endpoint,
            client: self.client.clone(),
            clients: self.clients.clone(),
        }
    }

    /// Returns the request's session, refreshing it if necessary and queuing the new cookie for the
    /// response.
    async fn current_session(
        &self,
        ctx: &Exchange,
        browser: &BrowserRequest<'_>,
    ) -> Result<Option<Arc<Session>>, Error> {
        let Some(session) = self.client.session(&browser.site, &browser.jar) else {
            return Ok(None);
        };
        // A shadow request would consume the refresh token.
        reject_shadow(ctx)?;
        match refresh::refresh_if_due(&self.client, session).await {
            SessionStatus::Unchanged(session) => Ok(Some(session)),
            SessionStatus::Renewed(session, replaced) => {
                let renewal = Renewal {
                    cookies: self
                        .client
                        .cookies_for(&session, &browser.site, &browser.jar),
                    client: self.client.clone(),
                    session: session.clone(),
                    replaced,
                };
                PendingRenewals::add(ctx, self.instance(), renewal.clone());
                dgate_core::reply::on_error_handler_response(ctx, move |_, res| {
                    pages::set_cookies(res, renewal.deliver())
                });
                Ok(Some(session))
            }
            SessionStatus::Ended => Ok(None),
        }
    }

    fn login_required_error(&self) -> Error {
        let error = unauthorized(&CHALLENGE);
        if self.client.config.bearer_audiences.is_empty() {
            return error.with_detail("log in by opening a page of this site");
        }
        error
            .with_header(header::WWW_AUTHENTICATE, dgate_core::jwt::bearer::CHALLENGE)
            .with_detail("send a bearer token, or log in by opening a page of this site")
    }

    /// Authorizes a session's request and adds the token to forward, if configured.
    fn admit_session(
        &self,
        ctx: &Exchange,
        req: &mut Request,
        site: &Site,
        session: &Session,
    ) -> Result<(), Error> {
        if pages::expects_html(req.headers()) {
            let url = site.url(&self.client.endpoint_path(Endpoint::Logout));
            let label = "Log out, and use another account";
            ctx.set_call_var(ForbiddenPage(Mutex::new(Some(Link { label, url }))));
        }
        self.admit(ctx, req, &session.user)
            .map_err(|error| with_forbidden_page(ctx, error))?;
        if let Some(bearer) = &session.bearer {
            dgate_core::authenticate::hide(ctx, req.headers_mut(), &header::AUTHORIZATION);
            req.headers_mut()
                .insert(header::AUTHORIZATION, bearer.clone());
        }
        Ok(())
    }

    /// Authorizes the user and strips the plugin's cookies from the request.
    fn admit(&self, ctx: &Exchange, req: &mut Request, user: &User) -> Result<(), Error> {
        if let Err(reason) = self.emails.admit(user) {
            return Err(Error::new(ErrorKind::Forbidden).with_detail(reason));
        }
        cookies::strip_from_request(ctx, req.headers_mut());
        self.access
            .admit(ctx, req.headers_mut(), user.proof.clone())
    }
}

fn warn_of_missing_callback(client: &Client, setup: &Setup) {
    let Some(authority) = &client.config.callback_host else {
        return;
    };
    let host = site::without_port(authority);
    let detail = format!(
        "logins will fail with 404, because no route serves the callback on `{host}`: add it to the `hosts` of a route with this plugin"
    );
    setup.warn_unless_served(
        "/callback_host",
        host,
        &client.endpoint_path(Endpoint::Callback),
        detail,
    );
}

fn reject_shadow(ctx: &Exchange) -> Result<(), Error> {
    if ctx.is_shadow() {
        ctx.discard_shadow();
        return Err(Error::new(ErrorKind::AuthUnavailable));
    }
    Ok(())
}

fn with_forbidden_page(ctx: &Exchange, error: Error) -> Error {
    if error.kind() != ErrorKind::Forbidden {
        return error;
    }
    match ctx
        .call_var::<ForbiddenPage>()
        .and_then(|page| page.0.lock().take())
    {
        Some(link) => pages::as_page(error, ctx, &link),
        None => error,
    }
}
