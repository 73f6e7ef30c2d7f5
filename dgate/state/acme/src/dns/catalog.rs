//! The list of the built-in DNS providers, with their sources and variables. The variables have the
//! names that lego uses.

use dgate_model::config::DnsProvider;

/// The description of a built-in DNS provider.
#[derive(Debug)]
pub(super) struct ProviderSpec {
    /// The provider's name in the configuration, which is also its module name.
    pub(super) name: &'static str,
    /// The accepted names of each variable. The module receives the value under the first name.
    pub(super) variables: &'static [&'static [&'static str]],
    /// Alternative sets of required variables. At least one set must be complete.
    pub(super) required: &'static [&'static [&'static str]],
}

/// The source of each provider module and shared module, by name.
#[cfg(feature = "js")]
pub(super) const SOURCES: [(&str, &str); 7] = [
    ("api", include_str!("providers/api.ts")),
    ("aws-signature", include_str!("providers/aws-signature.ts")),
    ("cloudflare", include_str!("providers/cloudflare.ts")),
    ("digitalocean", include_str!("providers/digitalocean.ts")),
    ("hetzner", include_str!("providers/hetzner.ts")),
    ("hook", include_str!("providers/hook.ts")),
    ("route53", include_str!("providers/route53.ts")),
];

static CLOUDFLARE: ProviderSpec = ProviderSpec {
    name: "cloudflare",
    variables: &[
        &["CF_DNS_API_TOKEN", "CLOUDFLARE_DNS_API_TOKEN"],
        &["CF_ZONE_API_TOKEN", "CLOUDFLARE_ZONE_API_TOKEN"],
        &["CF_API_EMAIL", "CLOUDFLARE_EMAIL"],
        &["CF_API_KEY", "CLOUDFLARE_API_KEY"],
        &["CLOUDFLARE_BASE_URL"],
    ],
    required: &[&["CF_DNS_API_TOKEN"], &["CF_API_EMAIL", "CF_API_KEY"]],
};

static DIGITALOCEAN: ProviderSpec = ProviderSpec {
    name: "digitalocean",
    variables: &[&["DO_AUTH_TOKEN"], &["DO_API_URL"]],
    required: &[&["DO_AUTH_TOKEN"]],
};

static HETZNER: ProviderSpec = ProviderSpec {
    name: "hetzner",
    variables: &[&["HETZNER_API_TOKEN"], &["HCLOUD_ENDPOINT"]],
    required: &[&["HETZNER_API_TOKEN"]],
};

static ROUTE53: ProviderSpec = ProviderSpec {
    name: "route53",
    variables: &[
        &["AWS_ACCESS_KEY_ID"],
        &["AWS_SECRET_ACCESS_KEY"],
        &["AWS_SESSION_TOKEN"],
        &["AWS_HOSTED_ZONE_ID"],
        &["AWS_ENDPOINT_URL_ROUTE_53"],
    ],
    required: &[&["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]],
};

#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn entry(provider: DnsProvider) -> &'static ProviderSpec {
    match provider {
        DnsProvider::Cloudflare => &CLOUDFLARE,
        DnsProvider::DigitalOcean => &DIGITALOCEAN,
        DnsProvider::Hetzner => &HETZNER,
        DnsProvider::Route53 => &ROUTE53,
        _ => unreachable!("the inner crates have the same variants"),
    }
}

/// Looks up a provider by its name in the configuration.
pub(crate) fn provider_named(name: &str) -> Option<DnsProvider> {
    serde_json::from_value(name.into()).ok()
}
