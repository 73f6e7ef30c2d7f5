//! Converts nginx's ordered `allow` and `deny` rules into unordered sets of networks.

use super::syntax::Directive;
use crate::draft::ImportWarning;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::net::IpAddr;

/// The work budget charged per allowed network when processing a `deny` rule.
const SORT_COST: usize = 100;

pub(super) struct AddressRules {
    allowed: Vec<IpNet>,
    /// Denied networks, excluding addresses that an earlier rule allows.
    pub(super) denied: Vec<IpNet>,
    /// `Some(true)` after a final `allow all`, and `Some(false)` after `deny all`.
    others_are_allowed: Option<bool>,
}

impl AddressRules {
    pub(super) fn from_directives(directives: &[&Directive]) -> Result<Self, ImportWarning> {
        let mut rules = Self {
            allowed: Vec::new(),
            denied: Vec::new(),
            others_are_allowed: None,
        };
        for rule in directives.iter().filter(|rule| rule.arg(0) != "unix:") {
            let allows = rule.name == "allow";
            if rule.arg(0) == "all" {
                rules.others_are_allowed = Some(allows);
                break;
            }
            let Some(network) = parse(rule.arg(0)) else {
                let text = format!("invalid IP address or network in `{}`", rule.name);
                return Err(ImportWarning::blocking(&rule.source_pos, text));
            };
            if !allows {
                super::work_budget::spend(rules.allowed.len() * SORT_COST);
            }
            if super::work_budget::is_exhausted() {
                return Err(ImportWarning::blocking(
                    &rule.source_pos,
                    "there are too many rules",
                ));
            }
            if allows {
                rules.allowed.push(network);
            } else {
                rules.denied.extend(subtract(&[network], &rules.allowed));
            }
        }
        Ok(rules)
    }

    /// Returns the allowlist if the rules end with `deny all`. `denied` takes precedence over it.
    pub(super) fn allow_list(&self) -> Option<&[IpNet]> {
        (self.others_are_allowed == Some(false)).then_some(&self.allowed)
    }

    /// Returns the addresses whose first matching rule is an `allow`.
    pub(super) fn explicitly_allowed(&self) -> Vec<IpNet> {
        if self.others_are_allowed == Some(true) {
            return subtract(&everything(), &self.denied);
        }
        subtract(&self.allowed, &self.denied)
    }

    /// Returns whether every address is denied. This is much cheaper than [`Self::passing`] for a
    /// long denylist.
    pub(super) fn denies_all(&self) -> bool {
        let all = everything();
        let mut passing = remainder(self.allow_list().unwrap_or(&all), &self.denied);
        passing.next().is_none()
    }

    /// Returns the permitted parts of `networks`.
    pub(super) fn passing_within(&self, networks: &[IpNet]) -> Vec<IpNet> {
        let allowed = intersection(networks, self.allow_list().unwrap_or(&everything()));
        subtract(&allowed, &self.denied)
    }

    /// Returns all permitted networks.
    pub(super) fn passing(&self) -> Vec<IpNet> {
        subtract(self.allow_list().unwrap_or(&everything()), &self.denied)
    }
}

fn everything() -> [IpNet; 2] {
    [Ipv4Net::default().into(), Ipv6Net::default().into()]
}

pub(super) fn parse(text: &str) -> Option<IpNet> {
    let address = text.parse::<IpAddr>().map(IpNet::from);
    let network = address.or_else(|_| text.parse::<IpNet>()).ok()?;
    Some(network.trunc())
}

pub(super) fn to_strings(networks: &[IpNet]) -> Vec<String> {
    let text = |network: &IpNet| {
        if network.prefix_len() == network.max_prefix_len() {
            return network.addr().to_string();
        }
        network.to_string()
    };
    networks.iter().map(text).collect()
}

pub(super) fn intersection(left: &[IpNet], right: &[IpNet]) -> Vec<IpNet> {
    subtract(left, &subtract(left, right))
}

pub(super) fn subtract(networks: &[IpNet], excluded: &[IpNet]) -> Vec<IpNet> {
    if networks.is_empty() || excluded.is_empty() {
        return networks.to_vec();
    }
    remainder(networks, excluded).collect()
}

/// Lazily yields the parts of `networks` outside of `excluded`.
fn remainder(networks: &[IpNet], excluded: &[IpNet]) -> impl Iterator<Item = IpNet> + use<> {
    // Denylists can be long, so sort them and drop nested networks to allow binary search.
    let mut excluded = excluded.to_vec();
    excluded.sort_by_cached_key(|exclusion| (exclusion.network(), exclusion.prefix_len()));
    excluded.dedup_by(|later, earlier| earlier.contains(&*later));
    let mut pending = Vec::from_iter(networks.iter().rev().copied());
    std::iter::from_fn(move || {
        while let Some(network) = pending.pop() {
            let nearest = excluded.get(
                excluded.partition_point(|exclusion| exclusion.broadcast() < network.network()),
            );
            if nearest.is_some_and(|exclusion| exclusion.contains(&network)) {
                continue;
            }
            if nearest.is_some_and(|exclusion| network.contains(exclusion)) {
                let halves = network.subnets(network.prefix_len() + 1);
                pending.extend(halves.into_iter().flatten());
            } else {
                return Some(network);
            }
        }
        None
    })
}
