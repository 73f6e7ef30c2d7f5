//! What an operator accepts by resuming a rollout that has paused for a review.
//!
//! A rollout stores the approvals of each pause as lines of text, which nodes of other releases read
//! too. Only this file knows that format, so rewording a message cannot revoke an approval.

use dgate_model::rollout_stats::{UseKey, UseKind};

const UNTRIED_PREFIX: &str = "not tried: ";
const FAILURES_PREFIX: &str = "only failures: ";

/// A finding that an operator accepts. Accepting an untried resource does not accept its later
/// failures.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::rollout) enum Approval {
    /// The candidate has more rejections or redirects.
    Rejections(RowName),
    /// No request has tried the resource on the candidate.
    Untried(RowName),
    /// The resource has only failed on the candidate.
    Failures(RowName),
}

/// The stored name of a row of statistics, which belongs to a route or to a use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::rollout) struct RowName(pub(super) String);

impl From<&UseKey> for RowName {
    fn from(key: &UseKey) -> Self {
        let name = &key.name;
        let row = match (key.kind, &key.part) {
            (UseKind::Route, _) => format!("route {name}"),
            (UseKind::Endpoint, Some(url)) => format!("endpoint {url} of service {name}"),
            (UseKind::Service | UseKind::Endpoint, _) => format!("service {name}"),
            (UseKind::Module, Some(hook)) => format!("module {name} ({hook})"),
            (UseKind::Module, None) => format!("module {name}"),
            (UseKind::Function, _) => format!("module {name} (responses)"),
            (UseKind::Job, _) => format!("job of module {name}"),
        };
        match &key.route {
            Some(route) => Self(format!("{row} on route {route}")),
            None => Self(row),
        }
    }
}

impl Approval {
    /// Encodes the approvals of one pause.
    pub(in crate::rollout) fn to_stored(approvals: &[Self]) -> String {
        let lines = approvals.iter().map(|approval| match approval {
            Self::Rejections(RowName(name)) => name.clone(),
            Self::Untried(RowName(name)) => format!("{UNTRIED_PREFIX}{name}"),
            Self::Failures(RowName(name)) => format!("{FAILURES_PREFIX}{name}"),
        });
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Decodes the approvals of all pauses.
    pub(in crate::rollout) fn from_stored(pauses: &[String]) -> Vec<Self> {
        let lines = pauses.iter().flat_map(|pause| pause.lines());
        lines.map(Self::from_line).collect()
    }

    fn from_line(line: &str) -> Self {
        if let Some(name) = line.strip_prefix(UNTRIED_PREFIX) {
            return Self::Untried(RowName(name.to_owned()));
        }
        match line.strip_prefix(FAILURES_PREFIX) {
            Some(name) => Self::Failures(RowName(name.to_owned())),
            None => Self::Rejections(RowName(line.to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_and_writes_the_format_of_3_5() {
        let row = |kind, part: Option<&str>| {
            let mut key = UseKey::new(kind, "a");
            key.part = part.map(Into::into);
            RowName::from(&key)
        };
        let approvals = [
            Approval::Rejections(RowName("a".to_owned())),
            Approval::Rejections(row(UseKind::Function, None)),
            Approval::Untried(row(UseKind::Route, None)),
            Approval::Untried(row(UseKind::Job, None)),
            Approval::Untried(row(UseKind::Service, None)),
            Approval::Failures(row(UseKind::Module, Some("errorHandler"))),
            Approval::Failures(row(UseKind::Endpoint, Some("http://b"))),
        ];
        let stored = "a\nmodule a (responses)\nnot tried: route a\nnot tried: job of module a\nnot tried: service a\n\
                      only failures: module a (errorHandler)\nonly failures: endpoint http://b of service a";
        assert_eq!(Approval::to_stored(&approvals), stored);
        assert_eq!(Approval::from_stored(&[stored.to_owned()]), approvals);
    }
}
