//! Registers the secrets that a module reads through `dgate/secrets`, so that they are redacted
//! like those in its `env`.

use dgate_core::internal::secrets::Registration;
use parking_lot::RwLock;
use std::collections::{BTreeMap, VecDeque};

/// The number of values per secret that stay redacted. A module may still hold an old value after a
/// rotation.
const MAX_VERSIONS: usize = 8;

/// The values that one version of a module has read, by the name of the secret.
#[derive(Default)]
pub(crate) struct ReadSecrets(RwLock<BTreeMap<String, VecDeque<Version>>>);

struct Version {
    value: String,
    _registration: Registration,
}

impl ReadSecrets {
    pub(crate) fn register(&self, namespace: &str, name: &str, value: &str) {
        let has_value =
            |versions: &VecDeque<Version>| versions.iter().any(|version| version.value == value);
        if self.0.read().get(name).is_some_and(has_value) {
            return;
        }
        let mut secrets = self.0.write();
        let versions = secrets.entry(name.to_owned()).or_default();
        if has_value(versions) {
            return;
        }
        versions.push_front(Version {
            value: value.to_owned(),
            _registration: Registration::for_module(namespace, [value]),
        });
        versions.truncate(MAX_VERSIONS);
    }
}
