//! Keeps withdrawn credentials out of declared consumers, and warns when a write removes credentials.
//!
//! `credentials` is write-only, so the removal does not appear in a diff, and replacing the list
//! with one new key is easily mistaken for an addition.

use super::Plan;
use crate::withdrawals::{self, Withdrawal, ban_id, ban_keys, credentials_in, leave_out};
use crate::{Change, Rejection};
use dgate_core::consumer::{Credential, CredentialId};
use dgate_model::input::release_4_0::REVOKED_CREDENTIALS;
use dgate_model::problem::Warning;
use dgate_model::resource::{Consumer, Key, Spec, State};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of credentials that a warning names.
const MAX_LISTED: usize = 5;

/// Where a moved credential may come from. It is identified by its ID, because a moved password gets
/// a new hash.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Origin<'a> {
    Namespace(&'a str, CredentialId),
    /// A consumer with this name in any namespace, because unrelated users can share a username.
    Consumer(&'a str, CredentialId),
    Anywhere(CredentialId),
}

impl<'a> Origin<'a> {
    /// The nearest origin comes first.
    fn all(consumer: &'a Key, credential: &Credential) -> [Self; 2] {
        let elsewhere = if matches!(credential, Credential::Key(_)) {
            Self::Anywhere(credential.id())
        } else {
            Self::Consumer(&consumer.name, credential.id())
        };
        [
            Self::Namespace(&consumer.namespace, credential.id()),
            elsewhere,
        ]
    }
}

impl Plan<'_> {
    /// Removes from a declared consumer the credentials that were withdrawn manually.
    pub(super) fn leave_out_withdrawn(
        &mut self,
        key: &Key,
        spec: &mut Spec,
    ) -> Result<(), Rejection> {
        let state = self.current;
        let options = self.options;
        let declared = options.findings.declarations.get(&key.to_string());
        let (Spec::Consumer(consumer), Some(declared)) = (spec, declared) else {
            return Ok(());
        };
        let mut added = consumer.credentials.clone().unwrap_or_default();
        added.retain(|credential| !credentials_in(state, key).contains(credential));
        for credential in added {
            let Some(digest) = state.declared_digest(declared, &credential) else {
                continue;
            };
            let is_revoked = options
                .findings
                .older_revocations
                .contains(&ban_id(&key.namespace, digest));
            let mut digests = state.credential_digests(&credential);
            digests.push(digest.into());
            let bans = digests.iter().flat_map(|digest| ban_keys(key, digest));
            if is_revoked || self.has_any_record(bans)? {
                leave_out(state, key, consumer, &credential);
                let outcome = "is not added, because it was withdrawn: declare a new one, or add it again with \
                     `dgate credential add`";
                let warning = withdrawals::credential_warning(key, &credential, outcome);
                self.withdrawal_warnings.push(warning);
            }
        }
        Ok(())
    }

    /// Removes the revoked credentials from a consumer that an undo restores. The history knows
    /// only those that were revoked under the same name.
    pub(super) fn leave_out_revoked(&mut self, spec: &mut Spec) -> Result<(), Rejection> {
        if !self.options.is_undo || !self.tracks_declarations {
            return Ok(());
        }
        let state = self.current;
        let key = spec.key();
        let Spec::Consumer(consumer) = spec else {
            return Ok(());
        };
        let mut added = consumer.credentials.clone().unwrap_or_default();
        added.retain(|credential| !credentials_in(state, &key).contains(credential));
        for credential in added {
            if self.has_any_record(Withdrawal::Revoked(&key, &credential).possible_keys(state))? {
                leave_out(state, &key, consumer, &credential);
                let outcome = "is not restored, because it was revoked";
                let warning = withdrawals::credential_warning(&key, &credential, outcome);
                self.withdrawal_warnings.push(warning);
            }
        }
        Ok(())
    }

    /// Prevents files from ending a suspension or an expiry by moving a credential to another
    /// consumer. Must run after all deletions are planned.
    pub(super) fn restrict_moved_credentials(&mut self) {
        if !self.tracks_declarations {
            return;
        }
        let state = self.current;
        let mut departed = BTreeMap::new();
        for Change { key, .. } in &self.changes {
            let (Some(stored), Some(former)) = (state.get(key), consumer(state, key)) else {
                continue;
            };
            let remaining = credentials_in(&self.next, key);
            for entry in former.entries() {
                if !remaining.contains(&entry.credential) {
                    for origin in Origin::all(key, &entry.credential) {
                        departed.insert(origin, (key, stored, entry.clone()));
                    }
                }
            }
        }
        if departed.is_empty() {
            return;
        }
        let declarations = &self.options.findings.declarations;
        for Change { key, .. } in &self.changes {
            let declared = self.next.get(key);
            let Some(stored) = declared.filter(|_| declarations.contains_key(&key.to_string()))
            else {
                continue;
            };
            let mut spec = stored.spec.clone();
            for credential in credentials_in(&self.next, key) {
                let origins = Origin::all(key, credential);
                if let Some((former_key, former, entry)) =
                    origins.iter().find_map(|origin| departed.get(origin))
                    && *former_key != key
                    && !credentials_in(state, key).contains(credential)
                {
                    state.inherit_restrictions(&mut spec, former, entry);
                }
            }
            self.next.put(spec, self.now);
        }
    }

    pub(super) fn has_any_record(
        &self,
        keys: impl IntoIterator<Item = Key>,
    ) -> Result<bool, Rejection> {
        for key in keys {
            if (self.has_documents)(&key)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns a warning for each updated consumer that loses credentials.
    pub(super) fn credential_warnings(&self) -> Vec<Warning> {
        // An explicit revocation needs no warning.
        if !self.options.revoked.is_empty() {
            return Vec::new();
        }
        let keys = self.changes.iter().map(|change| &change.key);
        keys.filter_map(|key| self.credential_warning(key))
            .collect()
    }

    fn credential_warning(&self, key: &Key) -> Option<Warning> {
        let before = consumer(self.current, key)?;
        let after = consumer(&self.next, key)?;
        let remaining_ids: BTreeSet<_> =
            after.entries().map(|entry| entry.credential.id()).collect();
        let removed_names: Vec<_> = before
            .entries()
            .map(|entry| entry.credential.id())
            .filter(|id| !remaining_ids.contains(id))
            .map(|id| format!("`{}` ({})", id.text, id.kind))
            .collect();
        let names = match removed_names.as_slice() {
            [] => return None,
            [only] => format!("credential {only}"),
            all if all.len() <= MAX_LISTED => format!("credentials {}", all.join(", ")),
            all => format!(
                "credentials {} and {} more",
                all[..MAX_LISTED].join(", "),
                all.len() - MAX_LISTED
            ),
        };
        let detail = format!(
            "{REVOKED_CREDENTIALS} {names}, because `credentials` replaces the whole list: to add one and keep the \
             others, use `dgate credential add` or the consumer's page in the dashboard"
        );
        Some(Warning {
            key: key.clone(),
            detail,
        })
    }
}

pub(super) fn consumer<'a>(state: &'a State, key: &Key) -> Option<&'a Consumer> {
    let Spec::Consumer(consumer) = &state.get(key)?.spec else {
        return None;
    };
    Some(consumer)
}
