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

/// A normalized name, or the prefix of such names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamePattern {
    pub(crate) location: Location,
    name: String,
    is_prefix: bool,
}

impl NamePattern {
    #[inline]
    pub(crate) fn matches(&self, name: &[u8]) -> bool {
        let expected = self.name.as_bytes();
        if name.len() < expected.len() || name.len() > expected.len() && !self.is_prefix {
            return false;
        }
        let mut pairs = expected.iter().zip(name);
        name == expected || pairs.all(|(expected, byte)| *expected == normalize(*byte))
    }
}

/// The number of plugins that declare each name, by namespace. Global plugins use the empty
/// namespace.
type Counts = BTreeMap<String, BTreeMap<NamePattern, usize>>;

/// The declared names, arranged for fast iteration.
struct Lists {
    global: Vec<NamePattern>,
    by_namespace: BTreeMap<String, Vec<NamePattern>>,
}

impl Lists {
    fn new(counts: &Counts) -> Self {
        let mut by_namespace: BTreeMap<_, _> = counts
            .iter()
            .map(|(namespace, names)| (namespace.clone(), names.keys().cloned().collect()))
            .collect();
        Self {
            global: by_namespace.remove("").unwrap_or_default(),
            by_namespace,
        }
    }

    /// The names of the global plugins and of a namespace's plugins.
    #[inline]
    fn declared_in(&self, namespace: &str) -> impl Iterator<Item = &NamePattern> {
        let own = self.by_namespace.get(namespace);
        self.global.iter().chain(own.map_or(&[][..], Vec::as_slice))
    }

    fn all(&self) -> impl Iterator<Item = &NamePattern> {
        self.global
            .iter()
            .chain(self.by_namespace.values().flatten())
    }
}

static DECLARED: Mutex<Counts> = Mutex::new(BTreeMap::new());
/// A copy that requests read without the lock. A change clears it.
static PUBLISHED: ArcSwapOption<Lists> = ArcSwapOption::const_empty();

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
    is_permanent: bool,
}

impl CredentialName {
    /// A trailing `*` in `name` matches any suffix.
    pub(crate) fn declare(namespace: &str, location: Location, name: &str) -> Self {
        let namespace = namespace.to_owned();
        let pattern = NamePattern {
            location,
            name: normalized(name.strip_suffix('*').unwrap_or(name)),
            is_prefix: name.ends_with('*'),
        };
        let mut declared = DECLARED.lock();
        let names = declared.entry(namespace.clone()).or_default();
        let count = names.entry(pattern.clone()).or_default();
        *count += 1;
        if *count == 1 {
            PUBLISHED.store(None);
        }
        Self {
            namespace,
            pattern,
            is_permanent: false,
        }
    }

    /// Keeps the name redacted until the process ends.
    pub(crate) fn keep_forever(mut self) {
        self.is_permanent = true;
    }
}

impl Drop for CredentialName {
    fn drop(&mut self) {
        if self.is_permanent {
            return;
        }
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
pub(crate) struct CredentialNames(Arc<Lists>);

impl CredentialNames {
    pub(crate) fn current() -> Self {
        Self(PUBLISHED.load_full().unwrap_or_else(|| {
            let declared = DECLARED.lock();
            // Another thread may have published a copy while this one waited for the lock.
            let copy = PUBLISHED.load_full();
            let copy = copy.unwrap_or_else(|| Arc::new(Lists::new(&declared)));
            PUBLISHED.store(Some(copy.clone()));
            copy
        }))
    }

    /// Visits the names that count in a namespace. Unlike [`Self::current`], this writes no memory
    /// that workers share.
    #[inline]
    pub(crate) fn for_each_declared(namespace: &str, visit: impl FnMut(&NamePattern)) {
        let published = PUBLISHED.load();
        let lists = match &*published {
            Some(lists) => lists,
            None => &Self::current().0,
        };
        lists.declared_in(namespace).for_each(visit);
    }

    /// Whether a header or query parameter carries a credential in the namespace, or in any
    /// namespace if that is `None`.
    pub(crate) fn contains(&self, namespace: Option<&str>, name: &str) -> bool {
        let matches = |pattern: &NamePattern| {
            pattern.location != Location::Cookie && pattern.matches(name.as_bytes())
        };
        let is_declared = match namespace {
            Some(namespace) => self.0.declared_in(namespace).any(matches),
            None => self.0.all().any(matches),
        };
        is_declared || is_credential_header(&normalized(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namespace_has_its_own_names_and_the_global_ones() {
        let declared = [("", "X_Lists-Global"), ("lists-a", "x-lists-a-*")];
        let names = declared
            .map(|(namespace, name)| CredentialName::declare(namespace, Location::Header, name));
        for (namespace, name, expected) in [
            ("lists-a", "x-lists-global", true),
            ("lists-b", "X-Lists_Global", true),
            ("lists-b", "x-lists-global-2", false),
            ("lists-a", "x-lists-a-", true),
            ("lists-a", "X_LISTS_A_ONE", true),
            ("lists-a", "x-lists-a", false),
            ("lists-b", "x-lists-a-one", false),
        ] {
            let is_credential = is_credential_name(namespace, name);
            assert_eq!(is_credential, expected, "{name} in {namespace}");
        }
        let [global, prefix] = names;
        drop(global);
        prefix.keep_forever();
        assert!(!is_credential_name("lists-a", "x-lists-global"));
        assert!(is_credential_name("lists-a", "x-lists-a-one"));
    }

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
