//! Explains how the gateway would handle a request. It runs the steps of `Gateway::handle` up to
//! the router on a simulated connection, without logging. `snapshot/explain` continues from there.

use super::header_notes::{HeaderNotes, Removal};
use super::{access, debug_token, ingress};
use crate::Gateway;
use dgate_api::explanation::{ExplainedRequest, Explanation};
use dgate_core::Request;
use dgate_core::layer::trace;
use dgate_server::{ConnInfo, TlsInfo};
use dgate_snapshot::Snapshot;
use dgate_snapshot::certificates::ListenerAccess;
use dgate_snapshot::explain::RequestToExplain;
use futures_util::FutureExt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

impl Gateway {
    /// Explains a request from `peer` to `port`. `server_name` is the TLS server name (SNI), if
    /// any.
    pub fn explain(
        &self,
        mut req: Request,
        peer: IpAddr,
        port: u16,
        server_name: Option<&str>,
    ) -> Explanation {
        let data_plane = &self.0.data_plane;
        let settings = self.settings();
        let snapshot = data_plane.snapshot.load_full();
        let conn = connection(&snapshot, peer, port, server_name);
        let peer = conn.peer.ip();
        let validity = data_plane.check(&req, &settings, true);
        let host = ingress::request_host(&req);
        let mut notes = HeaderNotes::new(true);
        let (client, _) =
            ingress::identify_client(&mut req, host.as_ref(), Some(&conn), &settings, &mut notes);
        notes.remove_one(req.headers_mut(), Removal::Consumed, &debug_token::HEADER);
        let ctx = trace::begin(&mut req, client);
        settings.prepare(&ctx, &req);
        let host = host.as_ref().and_then(|h| h.to_str().ok()).unwrap_or("");
        let is_trusted = settings.trusts(peer);
        let scheme = if conn.tls.is_some() { "https" } else { "http" };
        let mut report = Explanation {
            revision: snapshot.revision(),
            request: ExplainedRequest {
                method: req.method().to_string(),
                scheme: scheme.to_owned(),
                host: host.to_owned(),
                path: req.uri().path().to_owned(),
                query: req.uri().query().map(str::to_owned),
                normalized_path: None,
                client_ip: ctx.client_ip().map(|ip| ip.to_string()),
                trusted_proxy: is_trusted,
            },
            ..Explanation::default()
        };
        if let Err(error) = validity {
            report.reject(&error);
            return report;
        }
        report.notes.extend(notes.into_notes().unwrap_or_default());
        self.note_tls_requirements(&conn, &mut report);
        access::record_client_auth(&ctx, Some(&conn));
        #[cfg(feature = "acme")]
        if data_plane.challenge(&req).is_some() {
            let outcome = dgate_api::explanation::Outcome::Handler;
            report.conclude(
                outcome,
                "the gateway responds to this ACME challenge itself",
            );
            return report;
        }
        if self.0.layered.is_some() {
            let note = "the application's layers run before the router, and can change the request or respond";
            report.notes.push(note.to_owned());
        }
        let context = RequestToExplain {
            ctx: &ctx,
            host,
            max_body: settings.max_body,
            registry: self.control().registry(),
        };
        self.explain_from_host(&snapshot, &context, req, &mut report);
        if matches!(report.response.as_ref().map(|r| r.status), Some(404 | 405))
            && self.0.data_plane.lacks_routes()
        {
            report.reject(&crate::ingress::not_ready());
        }
        report
    }

    /// Adds notes on what the TLS handshake of `conn` would need.
    fn note_tls_requirements(&self, conn: &ConnInfo, report: &mut Explanation) {
        if conn.tls.is_some() && !self.0.data_plane.https.is_served() {
            report.notes.push(
                "this gateway has no HTTPS listener: start it with `proxy.tls` or `dgate serve --domain NAME[:PORT] --upstream URL`. If a proxy terminates TLS, explain the `http://` URL with its address and `x-forwarded-proto: https`".to_owned(),
            );
        }
        let client_auth = conn.tls.as_ref().and_then(|tls| tls.client_auth.as_ref());
        if client_auth.is_some_and(|auth| auth.required) {
            let note =
                "the TLS handshake needs a client certificate: the explanation assumes a valid one";
            report.notes.push(note.to_owned());
        }
    }

    /// Selects the domain and checks its access rules. The snapshot explains the rest.
    fn explain_from_host(
        &self,
        snapshot: &Snapshot,
        context: &RequestToExplain<'_>,
        req: Request,
        report: &mut Explanation,
    ) {
        let RequestToExplain { ctx, host, .. } = *context;
        snapshot.explain_host(host, report);
        if let Err(error) = crate::streams::check_host(snapshot, ctx, host) {
            return report.reject(&error);
        }
        let access = match snapshot.site(host) {
            Some(site) => self
                .0
                .data_plane
                .check_access(snapshot, site, ctx, &req, host),
            None => Ok(None),
        };
        match access {
            Err(error) => report.reject(&error),
            Ok(Some(redirect)) => {
                if let Some(Ok(response)) = redirect.answer_in(ctx.clone(), req).now_or_never()
                    && let Some(cause) = response.extensions().get()
                {
                    report.redirect(&response, cause);
                }
                if snapshot.lacks_https() {
                    let note = "this gateway has no HTTPS listener: start it with `proxy.tls` or `dgate serve --domain NAME[:PORT] --upstream URL`, or change or delete the domain";
                    report.notes.push(note.to_owned());
                }
            }
            Ok(None) => snapshot.explain_route(context, req, report),
        }
    }
}

/// Simulates an accepted connection. The handshake requests a client certificate if the server
/// name's domain does.
fn connection(
    snapshot: &Snapshot,
    peer: IpAddr,
    port: u16,
    server_name: Option<&str>,
) -> Arc<ConnInfo> {
    let tls = server_name.map(|name| {
        let rules = snapshot
            .site(name)
            .and_then(|site| ListenerAccess::find(snapshot, site, name, port, None));
        let client_auth = rules.and_then(|rules| rules.client_auth.cloned());
        TlsInfo::new(Some(name.into()), "TLSv1.3", None).with_client_auth(client_auth, None)
    });
    let local = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    Arc::new(ConnInfo::new(SocketAddr::new(peer, 0), local, tls, None))
}
