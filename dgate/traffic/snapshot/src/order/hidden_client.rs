//! Supports a service's `hide_client` setting, which withholds the client's credentials and
//! identifying headers from the upstream.
//!
//! Headers that a plugin sets for the upstream, such as a provider's API key, must still be
//! forwarded. The layers in this module therefore record the source of each header in
//! `ClientHeaders`. A `AuthenticationObserver` is a pair of layers that run directly before and after one
//! plugin.

use super::ChainMember;
use crate::on_request::on_request;
use dgate_core::internal::upstream::ClientHeaders;
use dgate_core::plugin::{AuthenticationObserver, Fact};
use http::HeaderName;

/// Returns layers that record the client's credential headers, if `member` is an authentication
/// plugin that leaves them in the request.
pub(crate) fn track_client_credentials(member: &ChainMember<'_>) -> Option<AuthenticationObserver> {
    let auth = member.auth.filter(|auth| !auth.hides_credentials)?;
    let header_names: Vec<_> = auth.credentials.iter().filter_map(header_name).collect();
    let before = on_request(move |ctx, req| {
        for name in &header_names {
            ClientHeaders::record_client_credentials(ctx, req.headers(), name);
        }
    });
    let after = on_request(|_, _| {});
    Some(AuthenticationObserver::new(before, after))
}

/// Returns layers that mark the headers set by `member` as intended for `service`. The client's
/// values are removed before the plugin runs. A transform's `add` leaves an existing header
/// unchanged, so the client's value would otherwise be marked and forwarded.
pub(crate) fn track_upstream_headers(
    member: &ChainMember<'_>,
    service: &str,
) -> Option<AuthenticationObserver> {
    let outputs = member.role.outputs.iter();
    let header_names: Vec<_> = outputs
        .filter_map(|output| header_name(&output.fact))
        .collect();
    if header_names.is_empty() || member.auth.is_some() {
        return None;
    }
    let is_read = |name: &HeaderName| {
        member
            .inputs()
            .any(|input| input.fact.includes(&Fact::header(name)))
    };
    let mut write_only_headers = header_names.clone();
    write_only_headers.retain(|name| !is_read(name));
    let before = on_request({
        let service = service.to_owned();
        move |ctx, req| {
            ClientHeaders::remove(ctx, &service, req.headers_mut(), |name| {
                write_only_headers.contains(name)
            })
        }
    });
    let service = service.to_owned();
    let after = on_request(move |ctx, req| {
        for name in &header_names {
            ClientHeaders::exempt_from_removal(ctx, &service, req.headers(), name);
        }
    });
    Some(AuthenticationObserver::new(before, after))
}

/// Returns the header name if `fact` refers to a single header rather than a wildcard.
fn header_name(fact: &Fact) -> Option<HeaderName> {
    match fact {
        Fact::Header(name) if !name.ends_with('*') => name.parse().ok(),
        _ => None,
    }
}
