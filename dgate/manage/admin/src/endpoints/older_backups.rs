//! The differences of backups that earlier releases wrote.
//!
//! Two more differences concern the file and not its resources, so the command line handles them
//! when it decrypts the backup: the passphrase may not have been normalized, and the identity may be
//! missing.

use dgate_ledger::inventory::is_excluded_from_backups;
use dgate_model::resource::{Bundle, Key, Kind, Spec, State};
use dgate_model::site::{self, DEFAULT, NAME};

/// Prepares a backup of any release for a restore into `state`. Returns the stored resources that
/// the restore must delete.
pub(super) fn bring_up_to_date(backup: &mut Bundle, state: &State) -> Vec<Key> {
    // Earlier releases included temporary records.
    backup.retain(|(spec, _)| !is_excluded_from_backups(&spec.key()));
    replaced_site(backup, state)
}

/// Returns the resources of the `serve --domain` site in `default`, if the backup has a site for the
/// same host in `app`, where release 3.0.0 stored it. Two domains cannot share a host.
fn replaced_site(backup: &Bundle, state: &State) -> Vec<Key> {
    if site::find_in_default_namespace(state, Kind::Domain).is_none() {
        return Vec::new();
    }
    let find_in_backup = |key: &Key| {
        let mut specs = backup.iter().map(|(spec, _)| spec);
        specs.find(|spec| spec.key() == *key)
    };
    let Some(Spec::Domain(domain)) = find_in_backup(&Key::new(Kind::Domain, NAME, NAME)) else {
        return Vec::new();
    };
    if !site::serves_any(state, &domain.patterns) {
        return Vec::new();
    }
    // Deleting only the domain would leave the old route serving its hosts without the restored
    // route's authentication. The service stays if other routes may use it.
    let mut kinds = vec![Kind::Domain, Kind::Route];
    let mut routes = state.of_kind_in_namespace(Kind::Route, DEFAULT);
    if routes.all(|(key, _)| key.name == NAME) {
        kinds.push(Kind::Service);
    }
    kinds.retain(|&kind| site::find_in_default_namespace(state, kind).is_some());
    let keys = kinds.into_iter().map(|kind| Key::new(kind, DEFAULT, NAME));
    keys.filter(|key| find_in_backup(key).is_none()).collect()
}
