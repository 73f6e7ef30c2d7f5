//! Translates capture groups in nginx host regexes, as in `server_name ~^www\.(.*)$`, into route
//! parameters.

use super::action::Action;
use super::expression::{Expression, any_string_matches};
use super::hosts::Host;
use super::pcre;
use super::symbolic_request::{SymbolicRequest, variables_in};
use super::syntax::Directive;
use super::template::{Captures, TemplatePiece};
use std::collections::BTreeSet;

pub(super) fn captures(regex: &Expression) -> Captures {
    let groups = (1..regex.group_count())
        .map(|number| Some(TemplatePiece::HostGroup(regex.origin().to_owned(), number).into()));
    [None].into_iter().chain(groups).collect()
}

/// Splits off the requests for each `server_name` regex whose capture groups the server uses.
pub(super) fn split(mut request: SymbolicRequest<'_>) -> Vec<SymbolicRequest<'_>> {
    let mut requests = Vec::new();
    for host in request.selection.hosts.clone() {
        let Host::Regex(regex) = &host else {
            continue;
        };
        if regex.group_count() < 2 || !reads_groups(request.server.block, regex, true) {
            continue;
        }
        let mut host_request = request.clone();
        host_request.selection.hosts = vec![host.clone()];
        host_request.set_captures(regex, captures(regex));
        requests.push(host_request);
        let matches_all = !any_string_matches("", &[], &[regex]);
        let is_remaining = |other: &Host| *other != host && !(matches_all && *other == Host::Any);
        request.selection.hosts.retain(is_remaining);
    }
    if !request.selection.hosts.is_empty() {
        requests.push(request);
    }
    requests
}

/// Returns whether a directive or its children use the regex's groups. `numbered_groups_apply` is
/// true while `$1` still refers to the host regex.
fn reads_groups(directive: &Directive, regex: &Expression, numbered_groups_apply: bool) -> bool {
    let is_regex_arg = |arg: &String| arg.starts_with('~');
    let has_expression = directive.name == "rewrite" || directive.args.iter().any(is_regex_arg);
    let numbered_groups_apply = numbered_groups_apply && !has_expression;
    let is_group = |name: String| {
        let is_named = regex.names().iter().any(|(known, _)| *known == name);
        is_named || (numbered_groups_apply && name.parse::<usize>().is_ok())
    };
    let mut names = directive.args.iter().flat_map(|arg| variables_in(arg));
    let mut children = directive.children().iter();
    names.any(is_group) || children.any(|child| reads_groups(child, regex, numbered_groups_apply))
}

/// Names the host capture groups that the action uses. Returns `None` if the hosts do not provide
/// all of them.
pub(super) fn with_named_groups(hosts: &[Host], action: &Action) -> Option<Vec<Host>> {
    let used = &action.used_host_groups;
    if used.is_empty() {
        return Some(hosts.to_vec());
    }
    let [Host::Regex(regex)] = hosts else {
        return None;
    };
    if used.iter().any(|(origin, _)| origin != regex.origin()) {
        return None;
    }
    let numbers = BTreeSet::from_iter(used.iter().map(|(_, number)| *number));
    let source = pcre::with_named_groups(regex.source(), &numbers).replace("(?<p", "(?<host");
    Some(vec![Host::Regex(Expression::from_source(&source)?)])
}
