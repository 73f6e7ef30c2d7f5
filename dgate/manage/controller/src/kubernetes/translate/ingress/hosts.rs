//! Resolves settings shared by all Ingresses on a host. ingress-nginx merges them into one server
//! block, so an alias or client certificate check on one Ingress applies to all of them.

use super::annotations::invalid;
use super::class::served_class;
use super::rule::is_acme_challenge;
use crate::kubernetes::objects::ingress::Ingress;
use crate::kubernetes::objects::is_name;
use crate::kubernetes::store::HostRole;
use crate::kubernetes::translate::translation::TranslationBuilder;
use crate::kubernetes::translate::view::{HostIngress, StoreView};
use std::collections::BTreeSet;

/// Aliases are limited because each one duplicates all routes of its host.
const MAX_ALIASES: usize = 200;

/// Returns the Ingresses served by this controller that affect `host` in the way `role` describes.
pub(super) fn served<'s>(
    view: &StoreView<'s>,
    role: HostRole,
    host: &str,
) -> impl Iterator<Item = HostIngress<'s>> {
    view.siblings(role, host)
        .filter(|sibling| served_class(view, sibling.ingress).is_some())
}

/// Returns the host's oldest Ingress that sets a host-wide annotation such as `server-snippet`.
pub(super) fn oldest_with_annotation<'s>(
    view: &StoreView<'s>,
    host: &str,
    annotation: &str,
) -> Option<HostIngress<'s>> {
    served(view, HostRole::HostWide, host)
        .filter(|sibling| sibling.ingress.nginx(annotation).is_some())
        .min_by_key(|sibling| sibling.created)
}

/// Returns a host's additional names from `server-alias`.
pub(super) fn aliases(view: &StoreView<'_>, host: &str) -> BTreeSet<String> {
    served(view, HostRole::HostWide, host)
        .flat_map(|sibling| sibling.ingress.aliases().take(MAX_ALIASES))
        .filter(|alias| aliased_host(view, alias) == Ok(host))
        .collect()
}

/// Warns about the aliases that are not served.
pub(super) fn check_aliases(builder: &mut TranslationBuilder<'_>, ingress: &Ingress) {
    if ingress.aliases().count() > MAX_ALIASES {
        builder.warn_dropped(invalid(
            "server-alias",
            &format!("only its first {MAX_ALIASES} names are served"),
        ));
    }
    for alias in ingress.aliases().take(MAX_ALIASES) {
        let cause = match aliased_host(&builder.view, &alias) {
            Ok(host) if Some(host) == first_host(ingress) => continue,
            Ok(_) => "an older Ingress has the same alias",
            Err(cause) => cause,
        };
        let message = format!("`{alias}` in `server-alias` is ignored, because {cause}");
        if is_host(&alias) {
            builder.warn(message);
        } else {
            builder.warn_dropped(message);
        }
    }
}

fn is_host(alias: &str) -> bool {
    is_name(alias.strip_prefix("*.").unwrap_or(alias))
}

/// Resolves an alias to exactly one host. With several, one host's public paths could receive
/// requests meant for another's protected paths.
fn aliased_host<'s>(view: &StoreView<'s>, alias: &str) -> Result<&'s str, &'static str> {
    if !is_host(alias) {
        return Err("it is not a name such as `example.com` or `*.example.com`");
    }
    if is_served_directly(view, alias) {
        return Err("an Ingress already serves this host");
    }
    let oldest = served(view, HostRole::Alias, alias).min_by_key(|sibling| sibling.created);
    oldest
        .and_then(|oldest| first_host(oldest.ingress))
        .ok_or("its Ingress has no host")
}

/// Returns the host that receives an Ingress's aliases. As in ingress-nginx, this is the first host
/// in alphabetical order.
fn first_host(ingress: &Ingress) -> Option<&str> {
    let hosts = ingress.rules.iter().map(|rule| rule.host.as_str());
    hosts.filter(|host| !host.is_empty()).min()
}

/// Whether an Ingress serves this host directly. cert-manager's challenge Ingress is ignored,
/// because each renewal would otherwise interrupt an alias.
fn is_served_directly(view: &StoreView<'_>, host: &str) -> bool {
    served(view, HostRole::Main, host).any(|HostIngress { ingress, .. }| {
        ingress.default_backend.is_some()
            || ingress
                .paths()
                .any(|(rule_host, path)| rule_host == host && !is_acme_challenge(path))
    })
}

/// Returns the hostname that `from-to-www-redirect` redirects to `host`.
pub(super) fn redirected_name(
    view: &StoreView<'_>,
    ingress: &Ingress,
    host: &str,
) -> Option<String> {
    if !ingress.has_nginx_flag("from-to-www-redirect") || !is_name(host) {
        return None;
    }
    let name = match host.strip_prefix("www.") {
        Some(apex_domain) => apex_domain.to_owned(),
        None => format!("www.{host}"),
    };
    (!is_served_directly(view, &name)).then_some(name)
}
