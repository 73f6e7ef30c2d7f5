//! The list of headers, query parameters and cookies that carry credentials. Every authentication
//! plugin adds its names, and the console, the log and live traces all redact by this list.
//!
//! A name that a plugin declares counts in the plugin's whole namespace, because clients also send
//! their credentials in requests that never reach the plugin, such as those without a route.

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A name is a conventional credential name if one of its words ends with one of these.
const CREDENTIAL_SUFFIXES: &str = "assertion auth authentication authorization bearer cookie credential \
    credentials csrf hmac jwt key otp passcode passphrase passwd password pwd secret session \
    sessionid sid sig signature ticket token xsrf";

/// Headers that only look like credentials.
const PUBLIC_HEADERS: [&str; 2] = [
    "access-control-allow-credentials",
    "x-credential-identifier",
];

/// A `key` after one of these words identifies data, as in `partition_key`. `routing` is not
/// listed, because PagerDuty's `routing_key` is a credential.
const DATA_KEYS: &str = "cache idempotency object partition row shard sort surrogate";

/// An `auth` header that ends with one of these words describes a user, as in
/// `X-Auth-Request-Groups`.
const USER_ATTRIBUTES: &str = "email group groups role roles user username";

/// The part of a request to which a declared name refers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Location {
    Header,
    /// A header for an external authentication service, which may use it as a credential or only
    /// as context.
    DelegatedHeader,
    Query,
    Cookie,
}

/// A normalized name, in which a trailing `*` matches any suffix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamePattern {
    pub(crate) location: Location,
    name: String,
}

impl NamePattern {
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        let (expected, name) = match self.name.strip_suffix('*') {
            Some(prefix) => (prefix, &name[..prefix.len().min(name.len())]),
            None => (&*self.name, name),
        };
        expected.len() == name.len() && expected.bytes().eq(name.iter().copied().map(normalize))
    }
}

/// The number of plugins that declare each name, by namespace. Global plugins use the empty
/// namespace.
type Counts = BTreeMap<String, BTreeMap<NamePattern, usize>>;

static DECLARED: Mutex<Counts> = Mutex::new(BTreeMap::new());
/// A copy that requests read without the lock. A change clears it.
static PUBLISHED: ArcSwapOption<Counts> = ArcSwapOption::const_empty();

/// Whether a header or query parameter carries a credential, by convention or because a plugin of
/// the namespace reads it.
pub fn is_credential_name(namespace: &str, name: &str) -> bool {
    CredentialNames::current().contains(Some(namespace), name)
}

/// Whether a lowercase header name is conventionally used for credentials.
pub fn is_credential_header(name: &str) -> bool {
    if PUBLIC_HEADERS.contains(&name) {
        return false;
    }
    let name = without_data_key(name);
    let mut words = name.split(|c: char| !c.is_ascii_alphabetic());
    let last_word = words.clone().next_back().unwrap_or_default();
    let describes_user = USER_ATTRIBUTES.split(' ').any(|word| word == last_word);
    words.any(|word| {
        let mut suffixes = CREDENTIAL_SUFFIXES.split(' ');
        let is_attribute_prefix = describes_user && word == "auth";
        !is_attribute_prefix && suffixes.any(|suffix| word.ends_with(suffix))
    })
}

/// Removes the `key` from the end of a name such as `x-partition-key` or `sortkey`.
fn without_data_key(name: &str) -> &str {
    let Some(rest) = name.strip_suffix("key") else {
        return name;
    };
    let rest = rest.trim_end_matches(['-', '_']);
    let qualifier = rest.rsplit(['-', '_']).next().unwrap_or(rest);
    if DATA_KEYS.split(' ').any(|word| word == qualifier) {
        rest
    } else {
        name
    }
}

/// Lowercases one byte of a name, and replaces `_` with `-`. Plugins accept credentials under both spellings,
/// because some servers treat them alike.
fn normalize(byte: u8) -> u8 {
    if byte == b'_' {
        return b'-';
    }
    byte.to_ascii_lowercase()
}

fn normalized(name: &str) -> String {
    let bytes: Vec<u8> = name.bytes().map(normalize).collect();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Keeps a name in the list while this value exists.
pub(crate) struct CredentialName {
    namespace: String,
    pattern: NamePattern,
}

impl CredentialName {
    /// A trailing `*` in `name` matches any suffix.
    pub(crate) fn declare(namespace: &str, location: Location, name: &str) -> Self {
        let namespace = namespace.to_owned();
        let pattern = NamePattern {
            location,
            name: normalized(name),
        };
        let mut declared = DECLARED.lock();
        let names = declared.entry(namespace.clone()).or_default();
        *names.entry(pattern.clone()).or_default() += 1;
        PUBLISHED.store(None);
        Self { namespace, pattern }
    }

    /// Keeps the name redacted until the process ends.
    pub(crate) fn keep_forever(mut self) {
        // Without a name, `drop` finds nothing to remove.
        self.pattern.name.clear();
    }
}

impl Drop for CredentialName {
    fn drop(&mut self) {
        let mut declared = DECLARED.lock();
        let Some(names) = declared.get_mut(&self.namespace) else {
            return;
        };
        if let Some(count @ 2..) = names.get_mut(&self.pattern) {
            *count -= 1;
            return;
        }
        names.remove(&self.pattern);
        if names.is_empty() {
            declared.remove(&self.namespace);
        }
        PUBLISHED.store(None);
    }
}

/// The names that were declared when a request arrived.
pub(crate) struct CredentialNames(Arc<Counts>);

impl CredentialNames {
    pub(crate) fn current() -> Self {
        Self(PUBLISHED.load_full().unwrap_or_else(|| {
            let declared = DECLARED.lock();
            let copy = Arc::new(declared.clone());
            PUBLISHED.store(Some(copy.clone()));
            copy
        }))
    }

    /// Visits the names that count in a namespace. Unlike [`Self::current`], this writes no memory
    /// that workers share.
    #[inline]
    pub(crate) fn for_each_declared(namespace: &str, visit: impl FnMut(&NamePattern)) {
        match &*PUBLISHED.load() {
            Some(counts) if counts.is_empty() => {}
            Some(counts) => declared_in(counts, namespace).for_each(visit),
            None => declared_in(&Self::current().0, namespace).for_each(visit),
        }
    }

    /// Whether a header or query parameter carries a credential in the namespace, or in any
    /// namespace if that is `None`.
    pub(crate) fn contains(&self, namespace: Option<&str>, name: &str) -> bool {
        let matches = |pattern: &NamePattern| {
            pattern.location != Location::Cookie && pattern.matches(name.as_bytes())
        };
        let is_declared = match namespace {
            Some(namespace) => declared_in(&self.0, namespace).any(matches),
            None => self.0.values().flat_map(BTreeMap::keys).any(matches),
        };
        is_declared || is_credential_header(&normalized(name))
    }
}

/// The names of the global plugins and of a namespace's plugins.
fn declared_in<'a>(counts: &'a Counts, namespace: &str) -> impl Iterator<Item = &'a NamePattern> {
    let lists = [counts.get(""), counts.get(namespace)];
    lists.into_iter().flatten().flat_map(BTreeMap::keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_keys_and_user_attributes_are_not_credentials() {
        let public = "partition-key partitionkey idempotency-key x-auth-request-groups x-auth-user";
        for name in public.split(' ') {
            assert!(!is_credential_header(name), "{name}");
        }
        let secret = "key x-routing-key x-auth x-auth-key x-auth-user-token x-token-user \
            secret-cache-key arrowkey";
        for name in secret.split(' ') {
            assert!(is_credential_header(name), "{name}");
        }
    }
}
