//! Keeps an export from taking over, resetting or recreating *customers*: the consumers that the
//! Admin API created. Files manage such a consumer only once they declare its `credentials`.

use super::Plan;
use super::credentials::consumer;
use crate::Rejection;
use crate::change::{Change, Part};
use crate::withdrawals::Withdrawal;
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, ReplacedValues, Spec, rfc3339};

/// What a file's consumer is to the gateway.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Listed {
    Customer,
    DeletedCustomer,
    Other,
}

impl Plan<'_> {
    /// Removes the outdated values from a customer that files list, with a warning.
    pub(super) fn protect_customer(
        &mut self,
        key: &Key,
        spec: &mut Spec,
    ) -> Result<Listed, Rejection> {
        let options = self.options;
        let current = self.current;
        let Some(declaration) = options.findings.declarations.get(&key.to_string()) else {
            return Ok(Listed::Other);
        };
        let stored = current.get(key);
        if self.tracks_declarations
            && stored.is_some_and(|stored| stored.has_resumed_since(declaration))
        {
            let detail = "not suspended, because the export is older than the end of that suspension: export \
                 again, or use `dgate patch consumer`";
            self.withdrawal_warnings.push(Warning {
                key: key.clone(),
                detail: detail.to_owned(),
            });
        }
        let may_be_exported =
            matches!(spec, Spec::Consumer(consumer) if consumer.credentials.is_none());
        // Neither the configuration file nor a controller applies exports.
        let is_from_apply =
            self.applying_owner == options.owner.as_deref() && options.part != Some(Part::Changes);
        if !(self.tracks_declarations && may_be_exported && is_from_apply) {
            return Ok(Listed::Other);
        }
        let (listed, detail) = match stored {
            Some(stored) if stored.is_customer() => {
                let fields = stored.keep_newer_values(spec, declaration);
                if fields.is_empty() {
                    return Ok(Listed::Customer);
                }
                let detail = format!(
                    "the files' `{}` is not applied, because the Admin API has set a newer value: edit a new \
                     export, use `dgate patch consumer`, or remove the consumer from the files",
                    fields.join("`, `")
                );
                (Listed::Customer, detail)
            }
            None if self.is_deleted_customer(key)? => {
                let detail = "not created, because it was deleted through the Admin API: remove it from the \
                     files, or create it again with `dgate put consumer`";
                (Listed::DeletedCustomer, detail.to_owned())
            }
            _ => return Ok(Listed::Other),
        };
        let key = key.clone();
        self.withdrawal_warnings.push(Warning { key, detail });
        Ok(listed)
    }

    /// Records the values of a customer that a write through the Admin API has replaced.
    pub(super) fn record_replaced_values(&mut self, key: &Key) -> Result<(), Rejection> {
        if key.kind != Kind::Consumer || !self.tracks_declarations {
            return Ok(());
        }
        let Some(written) = self.next.get(key).filter(|stored| stored.is_customer()) else {
            return Ok(());
        };
        let mut records = written.declarations.as_deref().cloned().unwrap_or_default();
        records.replaced = match self.current.get(key) {
            Some(stored) => stored.replaced_by(&written.spec),
            // An export may contain the earlier customer with this name.
            None if self.is_deleted_customer(key)? => Some(ReplacedValues::Unknown),
            None => None,
        };
        self.next.set_declarations(key, records.into_stored());
        Ok(())
    }

    /// Records the end of suspensions, so that an older export does not repeat them.
    pub(super) fn record_resumed_consumers(&mut self) {
        if !self.tracks_declarations {
            return;
        }
        for Change { key, .. } in &self.changes {
            let is_resumed = self.is_resumed(key);
            if let Some(written) = self.next.get(key).filter(|_| is_resumed) {
                let mut records = written.declarations.as_deref().cloned().unwrap_or_default();
                records.resumed_at = Some(rfc3339(self.now).into());
                self.next.set_declarations(key, records.into_stored());
            }
        }
    }

    fn is_resumed(&self, key: &Key) -> bool {
        consumer(self.current, key).is_some_and(|old| old.disabled)
            && consumer(&self.next, key).is_some_and(|new| !new.disabled)
    }

    fn is_deleted_customer(&self, key: &Key) -> Result<bool, Rejection> {
        self.has_any_record(Withdrawal::DeletedCustomer(key).possible_keys(self.current))
    }
}
