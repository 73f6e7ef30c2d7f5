//! Refreshes the tokens of sessions. Many providers accept a refresh token once, so concurrent requests share one refresh,
//! and the node remembers its result.

use crate::client::Client;
use crate::failure::Failure;
use crate::history::{Outcome, SharedRefresh};
use crate::session::{Session, SessionId};
use crate::time::now;
use crate::tokens;
use dgate_core::Exchange;
use dgate_core::expiring::Entry;
use futures_util::FutureExt;
use http::HeaderValue;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// How long requests wait for a refresh after its start, in milliseconds. Then they pass with the old tokens.
const MAX_WAIT_MS: u64 = 5_000;
/// The most refreshes that one request follows: tokens that last a few seconds are refreshed several times in a minute.
const MAX_STEPS: usize = 64;

/// What has become of a session.
pub(crate) enum SessionStatus {
    Same(Arc<Session>),
    /// The browser needs the new cookie. The ids are those of the sessions that it replaces.
    Renewed(Arc<Session>, Vec<SessionId>),
    Ended,
}

/// Refreshes a session if it is due.
pub(crate) async fn current(client: &Arc<Client>, mut session: Arc<Session>) -> SessionStatus {
    let requested_at = now();
    let mut replaced = Vec::new();
    for _ in 0..MAX_STEPS {
        if !session.needs_refresh(requested_at) {
            break;
        }
        if client.history.refused.get(&session.id).is_some() {
            return SessionStatus::Ended;
        }
        let refresh = client
            .history
            .refreshes
            .get_or_insert_with(&session.id, || {
                begin(client.clone(), session.clone()).into_entry()
            });
        let time_left = Duration::from_millis((refresh.began + MAX_WAIT_MS).saturating_sub(now()));
        let Ok(result) = timeout(time_left, refresh.result).await else {
            break;
        };
        let cookie = match result {
            Outcome::Renewed(cookie) => cookie,
            Outcome::Refused => {
                client.history.settle(&session.id);
                return SessionStatus::Ended;
            }
            Outcome::Postponed => {
                // The task may have ended before its entry was stored.
                client.history.settle(&session.id);
                break;
            }
        };
        // Another client may have refreshed it, which reads other claims.
        let Some(new) = client.open(cookie.as_bytes(), &session.scope) else {
            return SessionStatus::Ended;
        };
        replaced.push(session.id);
        session = new;
    }
    if session.is_logged_out(&client.logouts) {
        SessionStatus::Ended
    } else if replaced.is_empty() {
        SessionStatus::Same(session)
    } else {
        SessionStatus::Renewed(session, replaced)
    }
}

/// A refresh has its own task, because the provider may have used up the token when the request is cancelled. Each of its
/// steps has a time limit.
fn begin(client: Arc<Client>, session: Arc<Session>) -> SharedRefresh {
    let weight = session.weight;
    let task = tokio::spawn(async move {
        let refresh = ask_provider(&client, &session);
        let outcome = client.refresher.once(&session, &client.seal, refresh).await;
        match outcome {
            Outcome::Renewed(_) => {}
            Outcome::Refused => {
                client.history.refused.insert(session.id, Entry::new(()));
                client.history.settle(&session.id);
            }
            Outcome::Postponed => client.history.settle(&session.id),
        }
        outcome
    });
    let result = task.map(|result| result.unwrap_or(Outcome::Postponed));
    SharedRefresh {
        began: now(),
        weight,
        is_settled: false,
        result: result.boxed().shared(),
    }
}

async fn ask_provider(client: &Client, session: &Session) -> Outcome {
    let content = tokens::refresh(client, session.content.clone()).await;
    let namespace = client.provider.namespace.as_deref();
    let issuer = &client.config.issuer;
    match content.and_then(|content| client.new_session(&session.scope, content)) {
        Ok(new) => Outcome::Renewed(new.cookie.as_str().into()),
        Err(Failure::Unavailable(error)) => {
            tracing::warn!(
                namespace,
                issuer,
                error,
                "cannot refresh a session, which continues"
            );
            Outcome::Postponed
        }
        Err(reason @ Failure::UnknownClient(_)) => {
            tracing::warn!(namespace, issuer, %reason, "a session ends, because its refresh was refused");
            Outcome::Refused
        }
        Err(reason) => {
            tracing::info!(namespace, issuer, %reason, "a session ends, because its refresh was refused");
            Outcome::Refused
        }
    }
}

/// A refreshed session whose cookies the response still has to get.
#[derive(Clone)]
pub(crate) struct Renewal {
    pub(crate) client: Arc<Client>,
    pub(crate) session: Arc<Session>,
    pub(crate) replaced: Vec<SessionId>,
    pub(crate) cookies: Vec<HeaderValue>,
}

/// The renewals of a request.
#[derive(Clone, Default)]
pub(crate) struct PendingRenewals(Vec<Renewal>);

impl PendingRenewals {
    pub(crate) fn add(ctx: &Exchange, renewal: Renewal) {
        let mut vars = ctx.vars();
        let Self(renewals) = vars.get_or_insert_default::<Self>();
        renewals.push(renewal);
    }

    /// Takes the cookies out of a request. A late response must not bring back a session that has been refreshed again
    /// meanwhile, or has logged out.
    pub(crate) fn deliver(ctx: &Exchange) -> Option<Vec<HeaderValue>> {
        let Self(renewals) = ctx.vars().remove()?;
        let mut cookies = Vec::new();
        for renewal in renewals {
            let client = &renewal.client;
            if client.refresher.is_replaced(&renewal.session) {
                continue;
            }
            for id in &renewal.replaced {
                client.history.settle(id);
            }
            if !renewal.session.is_logged_out(&client.logouts) {
                cookies.extend(renewal.cookies);
            }
        }
        Some(cookies)
    }
}
