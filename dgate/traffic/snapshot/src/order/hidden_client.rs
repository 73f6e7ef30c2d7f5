//! Layers that support a service's `hide_client` setting. They wrap individual plugins and record
//! which headers came from the client and which were set deliberately for the upstream.

use super::ChainMember;
use crate::on_request::on_request;
use dgate_core::internal::upstream::ClientHeaders;
use dgate_core::plugin::{Fact, LoginWatch};
use http::HeaderName;

/// Returns layers that record the client's credential headers, if `member` is an authentication
/// plugin that leaves them in the request.
pub(crate) fn note_credentials(member: &ChainMember<'_>) -> Option<LoginWatch> {
    let auth = member.auth.filter(|auth| !auth.hides_credentials)?;
    let names: Vec<_> = auth.credentials.iter().filter_map(header_name).collect();
    let before = on_request(move |ctx, req| {
        for name in &names {
            ClientHeaders::note_credentials(ctx, req.headers(), name);
        }
    });
    let after = on_request(|_, _| {});
    Some(LoginWatch::new(before, after))
}

/// Returns layers that mark the headers set by `member` as intended for `service`. The client's
/// values are removed before the plugin runs. A transform's `add` leaves an existing header
/// unchanged, so the client's value would otherwise be marked and forwarded.
pub(crate) fn note_intended(member: &ChainMember<'_>, service: &str) -> Option<LoginWatch> {
    let outputs = member.role.outputs.iter();
    let names: Vec<_> = outputs
        .filter_map(|output| header_name(&output.fact))
        .collect();
    if names.is_empty() || member.auth.is_some() {
        return None;
    }
    let is_read = |name: &HeaderName| {
        member
            .inputs()
            .any(|input| input.fact.includes(&Fact::header(name)))
    };
    let mut unread = names.clone();
    unread.retain(|name| !is_read(name));
    let before = on_request({
        let service = service.to_owned();
        move |ctx, req| {
            ClientHeaders::remove(ctx, &service, req.headers_mut(), |name| {
                unread.contains(name)
            })
        }
    });
    let service = service.to_owned();
    let after = on_request(move |ctx, req| {
        for name in &names {
            ClientHeaders::note_intended(ctx, &service, req.headers(), name);
        }
    });
    Some(LoginWatch::new(before, after))
}

/// Returns the header name if `fact` refers to a single header rather than a wildcard.
fn header_name(fact: &Fact) -> Option<HeaderName> {
    match fact {
        Fact::Header(name) if !name.ends_with('*') => name.parse().ok(),
        _ => None,
    }
}
