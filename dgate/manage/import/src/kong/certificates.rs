//! Translates each Kong certificate and its SNIs into a domain.

use super::declared::KongConfig;
use crate::draft::{Draft, Kind};
use serde_json::json;

/// Adds the domains to `draft` and returns all server names that have a certificate.
pub(super) fn translate(
    kong_config: &KongConfig,
    draft: &mut Draft,
) -> Result<Vec<String>, String> {
    let mut all_names = Vec::new();
    for certificate in &kong_config.certificates {
        let mut names = Vec::new();
        for (_, sni) in &certificate.parts {
            names.push(sni.required_string("name")?.to_owned());
        }
        // A certificate without SNIs is a service's client certificate.
        let Some(first_name) = names.first() else {
            continue;
        };
        let entity = &certificate.entity;
        let domain = json!({
            "name": draft.reserve_name(Kind::Domain, first_name),
            "patterns": names,
            "cert": entity.required_string("cert")?,
            "key": entity.required_string("key")?,
        });
        let mut warnings = Vec::new();
        if entity.has("cert_alt") {
            warnings.push(entity.note(
                "cert_alt",
                "`cert_alt` is omitted: a domain has one certificate",
            ));
        }
        draft.add(Kind::Domain, domain, warnings);
        super::listen_for_https(draft);
        all_names.append(&mut names);
    }
    Ok(all_names)
}
