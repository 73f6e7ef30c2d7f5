//! Checks that the reads and conditional writes of one document are linearizable. The multi-process
//! tests also include this file.
//!
//! Each write has a unique value and expects a version that its client has seen. The versions
//! determine the write order, so no search is needed: each call bounds the creation time of a
//! version, and the creation times must be ascending.

use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) struct Call {
    pub(super) start: Duration,
    pub(super) end: Duration,
    /// The version that was read, or that a write expected. It is 0 before the first write.
    pub(super) version: u64,
    pub(super) value: u64,
    pub(super) outcome: Outcome,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Read,
    Written,
    /// The document's version did not match the expected version.
    Conflict,
    /// The write must never take effect.
    Refused,
    /// The write may take effect at any later time.
    Unknown,
}

/// The constraints that the calls place on one document version.
#[derive(Debug, Default)]
struct Version<'a> {
    /// The calls that finished after the version was created.
    after: Vec<&'a Call>,
    /// The start time of the last read that returned the previous version.
    not_before: Duration,
    /// The writes that may have created the version.
    writes: Vec<&'a Call>,
}

/// Returns the number of acknowledged writes, or why the history is not linearizable.
pub(super) fn check(calls: &[Call]) -> Result<usize, String> {
    let mut versions = BTreeMap::<u64, Version<'_>>::new();
    for call in calls {
        let next = versions.entry(call.version + 1).or_default();
        match call.outcome {
            Outcome::Read => {
                next.not_before = next.not_before.max(call.start);
                versions.entry(call.version).or_default().after.push(call);
            }
            Outcome::Written => {
                next.writes.push(call);
                next.after.push(call);
            }
            Outcome::Conflict => next.after.push(call),
            Outcome::Unknown => next.writes.push(call),
            Outcome::Refused => {}
        }
    }
    let last = versions
        .iter()
        .rfind(|(_, version)| !version.after.is_empty());
    let last = last.map_or(0, |(number, _)| *number);
    let mut created = Duration::ZERO;
    for number in 1..=last {
        let version = versions.remove(&number).unwrap_or_default();
        let explains = |write: &Call| {
            version
                .after
                .iter()
                .all(|call| call.outcome == Outcome::Conflict || call.value == write.value)
        };
        let writes = version.writes.iter().filter(|write| explains(write));
        let Some(start) = writes.map(|write| write.start).min() else {
            return Err(format!(
                "not linearizable: no single write explains version {number}: {version:?}"
            ));
        };
        created = created.max(start).max(version.not_before);
        if let Some(call) = version.after.iter().find(|call| call.end < created) {
            return Err(format!(
                "not linearizable: version {number} was missing at {created:?}, after {call:?}"
            ));
        }
    }
    Ok(calls
        .iter()
        .filter(|call| call.outcome == Outcome::Written)
        .count())
}

#[test]
fn accepts_only_linearizable_histories() {
    use Outcome::{Conflict, Read, Refused, Unknown, Written};
    // Each tuple is (start time, outcome, version, value). Every call takes two seconds.
    for (is_valid, calls) in [
        (
            true,
            vec![(0, Written, 0, 7), (1, Read, 0, 0), (3, Read, 1, 7)],
        ),
        (
            true,
            vec![(0, Unknown, 0, 7), (3, Read, 0, 0), (6, Conflict, 0, 8)],
        ),
        (false, vec![(0, Written, 0, 7), (3, Read, 0, 0)]),
        (false, vec![(0, Written, 0, 7), (1, Written, 0, 8)]),
        (false, vec![(0, Refused, 0, 7), (3, Read, 1, 7)]),
        (false, vec![(0, Conflict, 0, 7), (3, Written, 0, 8)]),
        (
            false,
            vec![(0, Unknown, 0, 7), (3, Read, 1, 7), (6, Read, 0, 0)],
        ),
    ] {
        let call = |(start, outcome, version, value): (u64, Outcome, u64, u64)| Call {
            start: Duration::from_secs(start),
            end: Duration::from_secs(start + 2),
            version,
            value,
            outcome,
        };
        let calls: Vec<_> = calls.into_iter().map(call).collect();
        assert_eq!(check(&calls).is_ok(), is_valid, "{calls:?}");
    }
}
