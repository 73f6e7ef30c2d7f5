//! Translates conditions on nginx's `$invalid_referer`, as defined by `valid_referers`, into
//! `Referer` header conditions.

use super::case::Case;
use super::field_conditions::Field;
use super::hosts::Host;
use super::pcre;
use super::predicate::Predicate;
use super::symbolic_request::SymbolicRequest;
use crate::regex::escape;

/// Matches values that look like URLs. nginx classifies shorter values, or other schemes, as
/// `blocked`.
const URL: &str = "/(?i)^(?:http://.{4}|https://.{3})/";
const ANY_VALUE: &str = "//";

/// Splits requests by referer. Returns `None` if an entry is untranslatable, such as a name with a
/// path.
pub(super) fn split<'a>(
    request: &SymbolicRequest<'a>,
    predicate: &Predicate,
) -> Option<Vec<Case<'a>>> {
    let directives = request.scope.all("valid_referers");
    let mut host_regexes = Vec::new();
    for entry in directives.iter().flat_map(|directive| &directive.args) {
        let hosts = match entry.as_str() {
            "none" | "blocked" => continue,
            "server_names" if request.server.hosts.iter().any(is_regex) => return None,
            "server_names" => request.server.hosts.clone(),
            name => Host::from_server_name(name).filter(|hosts| !hosts.is_empty())?,
        };
        for host in &hosts {
            host_regexes.push(referer_regex(host)?);
        }
    }
    if host_regexes.is_empty() {
        return None;
    }
    // `$invalid_referer` is empty for a valid referer and `1` otherwise.
    let invalid_referer_value = |word: &str| {
        let is_valid = directives.iter().any(|directive| directive.has_arg(word));
        if is_valid { "" } else { "1" }
    };
    let listed = format!("/(?i)^https?://(?:{})/", host_regexes.join("|"));
    let mut cases = Vec::new();
    for (condition, value) in [
        (listed.as_str(), ""),
        (URL, "1"),
        (ANY_VALUE, invalid_referer_value("blocked")),
    ] {
        for selection in Field::Header("referer").narrow(&request.selection, condition)? {
            cases.push(predicate.case(request.with_selection(selection), value));
        }
    }
    cases.push(predicate.case(request.clone(), invalid_referer_value("none")));
    Some(cases)
}

fn is_regex(host: &Host) -> bool {
    matches!(host, Host::Regex(_))
}

/// Returns a regex for the part of a valid referer that follows the scheme.
fn referer_regex(host: &Host) -> Option<String> {
    let name = match host {
        Host::Exact(name) => escape(name),
        Host::Suffix(suffix) => format!("[^/:]+{}", escape(suffix)),
        Host::Prefix(prefix) => format!("{}[^/:]+", escape(prefix)),
        Host::Regex(regex) => {
            let source = regex.source();
            let anchored = source
                .strip_prefix('^')
                .filter(|rest| pcre::has_no_top_level_alternation(rest));
            let body = anchored.unwrap_or(source);
            if body.replace("[^", "").contains('^') {
                return None;
            }
            let before = if anchored.is_some() { "" } else { ".*" };
            return Some(format!("{before}(?:{body})"));
        }
        Host::Any => return None,
    };
    Some(format!("{name}(?:[/:]|$)"))
}
