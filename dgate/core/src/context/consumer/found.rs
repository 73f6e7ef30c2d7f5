//! [`Consumers`], the index in which authentication plugins look up a consumer by credential.

use super::identity::{Identity, IdentitySource};
use super::{BasicCredential, Consumer, Credential, scope};
use crate::buckets::Buckets;
use crate::metrics::ConsumerMetrics;
use http::HeaderValue;
use std::collections::BTreeMap;
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

/// A credential's key in the index. API keys are looked up by a secretly seeded hash and compared
/// only if the hash matches, so lookup timing reveals nothing about them.
#[derive(PartialEq, Eq)]
enum LookupKey {
    Key([u64; 2]),
    Username(String),
    Issuer(String),
    HmacId(String),
}

impl LookupKey {
    fn new(credential: &Credential, hasher: &RandomState) -> Self {
        match credential {
            Credential::Key(key) => Self::for_api_key(key.as_bytes(), hasher),
            Credential::Basic(basic) => Self::Username(basic.username.clone()),
            Credential::Jwt(jwt) => Self::Issuer(jwt.key.clone()),
            Credential::Hmac(hmac) => Self::HmacId(hmac.id.clone()),
        }
    }

    /// Uses SipHash, a keyed hash (Aumasson and Bernstein, 2012), because SHA-256 in software costs
    /// a tenth of a request's processing time.
    fn for_api_key(key: &[u8], hasher: &RandomState) -> Self {
        Self::Key([0, 1].map(|half: u8| hasher.hash_one((half, key))))
    }

    fn hash(&self, hasher: &RandomState) -> u64 {
        match self {
            Self::Key([half, _]) => *half,
            Self::Username(text) | Self::Issuer(text) | Self::HmacId(text) => hasher.hash_one(text),
        }
    }
}

/// A consumer with its identity and counters.
struct IndexedConsumer {
    consumer: Consumer,
    identity: Arc<Identity>,
    metrics: ConsumerMetrics,
}

/// An index entry for one credential.
struct IndexedCredential {
    lookup: LookupKey,
    owner: Arc<IndexedConsumer>,
    /// The position in the owner's list of credentials.
    credential: usize,
    id: Option<HeaderValue>,
    expires_at: Option<SystemTime>,
    /// The last-used Unix time in seconds, or 0 if unused. Shared with later versions of the index.
    last_used: Arc<AtomicU64>,
}

impl IndexedCredential {
    fn is_expired(&self) -> bool {
        self.expires_at.is_some_and(|at| at <= crate::clock::now())
    }

    fn last_used(&self) -> Option<SystemTime> {
        match self.last_used.load(Relaxed) {
            0 => None,
            seconds => SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds)),
        }
    }

    fn scopes(&self) -> &[String] {
        &self.owner.consumer.scopes
    }
}

/// The first password credential of each scope, ordered by consumer name.
#[derive(Clone, Default)]
struct FirstPasswords(BTreeMap<Arc<str>, Arc<IndexedCredential>>);

impl FirstPasswords {
    fn add(&mut self, entry: &Arc<IndexedCredential>) {
        fn order(entry: &IndexedCredential) -> (&str, usize) {
            (&entry.owner.consumer.name, entry.credential)
        }
        if !matches!(entry.lookup, LookupKey::Username(_)) {
            return;
        }
        for scope in scope::names(entry.scopes()) {
            let first = self.0.get(scope);
            if first.is_none_or(|first| order(entry) < order(first)) {
                self.0.insert(scope.into(), entry.clone());
            }
        }
    }
}

/// The consumers of a namespace, indexed by their credentials.
///
/// Lookups by credential search the [default scope](super::DEFAULT_SCOPE).
/// [`in_scopes`](Self::in_scopes) searches other scopes.
#[derive(Default)]
pub struct Consumers {
    names: Buckets<Arc<IndexedConsumer>>,
    /// Entries can have the same lookup key if their owners have no scope in common.
    credentials: Buckets<Arc<IndexedCredential>>,
    hasher: RandomState,
    first_passwords: FirstPasswords,
}

/// The [`Consumers`] in a list of scopes. If several of the scopes contain a credential, a lookup
/// finds it in the first one.
#[derive(Clone, Copy, Debug)]
pub struct ScopedConsumers<'a> {
    all: &'a Consumers,
    scopes: &'a [String],
}

impl fmt::Debug for Consumers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names: Vec<_> = self
            .names
            .values()
            .map(|owner| &owner.consumer.name)
            .collect();
        names.sort();
        names.fmt(f)
    }
}

/// The result of a consumer lookup: the consumer and the matching credential.
#[non_exhaustive]
#[derive(Clone, Copy)]
pub struct Found<'a> {
    /// The consumer that owns the credential.
    pub consumer: &'a Consumer,
    /// The credential that matched the lookup.
    pub credential: &'a Credential,
    entry: &'a IndexedCredential,
}

/// The error returned when two consumers in one scope share a credential, which would make
/// authentication ambiguous.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} the same {what}", self.message_prefix())]
pub struct Duplicate {
    /// Name of the first consumer with the credential.
    pub first: String,
    /// Name of the second consumer with the credential.
    pub second: String,
    /// The duplicate's index in the second consumer's list of credentials.
    pub at: usize,
    /// The kind of value that is duplicated, such as `key` or `user name`. Never contains the
    /// credential itself.
    pub what: &'static str,
}

impl Duplicate {
    fn message_prefix(&self) -> String {
        if self.first == self.second {
            format!("consumer `{}` repeats", self.first)
        } else {
            format!("consumers `{}` and `{}` have", self.first, self.second)
        }
    }
}

impl Consumers {
    /// Builds an index of the given consumers.
    ///
    /// # Errors
    /// Returns every credential that is used more than once.
    pub fn new(all: Vec<Consumer>) -> Result<Self, Vec<Duplicate>> {
        Self::default().renewed(all)
    }

    /// Builds a replacement index from `all`, preserving the last-used time of unchanged
    /// credentials.
    ///
    /// # Errors
    /// Returns every credential that is used more than once.
    pub fn renewed(&self, all: Vec<Consumer>) -> Result<Self, Vec<Duplicate>> {
        let empty = Self {
            hasher: self.hasher.clone(),
            ..Self::default()
        };
        empty.with_consumers(all, self)
    }

    /// Returns a copy of the index with consumers removed and added. Unchanged entries are shared
    /// with the original.
    ///
    /// # Errors
    /// Returns every credential that is used more than once.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn with_changes(
        &self,
        removed: &[&str],
        added: Vec<Consumer>,
    ) -> Result<Self, Vec<Duplicate>> {
        let mut next = Self {
            names: self.names.clone(),
            credentials: self.credentials.clone(),
            hasher: self.hasher.clone(),
            first_passwords: self.first_passwords.clone(),
        };
        for name in removed {
            let Some(owner) = next.set_consumer(name, None) else {
                continue;
            };
            for credential in &owner.consumer.credentials {
                let lookup = LookupKey::new(credential, &self.hasher);
                next.set_entry(&lookup, &owner.consumer.scopes, None);
            }
        }
        let is_removed =
            |entry: &Arc<IndexedCredential>| next.consumer(&entry.owner.consumer.name).is_none();
        if self.first_passwords.0.values().any(is_removed) {
            next.first_passwords = FirstPasswords::default();
            for entry in next.credentials.values() {
                next.first_passwords.add(entry);
            }
        }
        next.with_consumers(added, self)
    }

    /// Adds consumers, carrying over their metrics and last-used times from the index `previous`.
    fn with_consumers(
        mut self,
        added: Vec<Consumer>,
        previous: &Self,
    ) -> Result<Self, Vec<Duplicate>> {
        let mut duplicates = Vec::new();
        for consumer in added {
            let owner = Arc::new(IndexedConsumer {
                identity: Arc::new(Identity {
                    name: consumer.name.clone(),
                    groups: consumer.groups.clone(),
                    metadata: consumer.metadata.clone(),
                    routes: consumer.routes.as_slice().into(),
                    scopes: consumer.scopes.as_slice().into(),
                    source: IdentitySource::Declared,
                    is_disabled: consumer.disabled,
                    serial: previous.serial_for(&consumer),
                    ..Identity::default()
                }),
                metrics: previous
                    .metrics_for(&consumer.name)
                    .cloned()
                    .unwrap_or_default(),
                consumer,
            });
            let consumer = &owner.consumer;
            for (at, credential) in consumer.credentials.iter().enumerate() {
                let id = credential.id();
                let lookup = LookupKey::new(credential, &self.hasher);
                let unchanged = previous.entry_of(&consumer.name, &lookup).filter(|entry| {
                    entry.owner.consumer.credentials[entry.credential] == *credential
                });
                let entry = Arc::new(IndexedCredential {
                    lookup,
                    owner: owner.clone(),
                    credential: at,
                    expires_at: consumer.expires_at.get(&id).copied(),
                    id: HeaderValue::from_maybe_shared(bytes::Bytes::from_owner(id.text)).ok(),
                    last_used: unchanged
                        .map(|entry| entry.last_used.clone())
                        .unwrap_or_default(),
                });
                self.first_passwords.add(&entry);
                let replaced = self.set_entry(&entry.lookup, &consumer.scopes, Some(entry.clone()));
                if let Some(first) = replaced {
                    duplicates.push(Duplicate {
                        first: first.owner.consumer.name.clone(),
                        second: consumer.name.clone(),
                        at,
                        what: match credential {
                            Credential::Key(_) => "key",
                            Credential::Basic(_) => "user name",
                            Credential::Jwt(_) => "JWT key",
                            Credential::Hmac(_) => "HMAC key ID",
                        },
                    });
                }
            }
            self.set_consumer(&consumer.name, Some(owner.clone()));
        }
        if duplicates.is_empty() {
            Ok(self)
        } else {
            Err(duplicates)
        }
    }

    /// Returns the consumer's existing serial number, or a new one if its credentials, groups or
    /// metadata have changed.
    fn serial_for(&self, consumer: &Consumer) -> u64 {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        let is_same = |old: &Consumer| {
            old.credentials == consumer.credentials
                && old.groups == consumer.groups
                && old.metadata == consumer.metadata
        };
        match self.consumer(&consumer.name) {
            Some(old) if is_same(&old.consumer) => old.identity.serial,
            _ => NEXT.fetch_add(1, Relaxed),
        }
    }

    fn consumer(&self, name: &str) -> Option<&Arc<IndexedConsumer>> {
        self.names.find(self.hasher.hash_one(name), |owner| {
            owner.consumer.name == name
        })
    }

    fn set_consumer(
        &mut self,
        name: &str,
        consumer: Option<Arc<IndexedConsumer>>,
    ) -> Option<Arc<IndexedConsumer>> {
        self.names.set(
            self.hasher.hash_one(name),
            |old| old.consumer.name == name,
            consumer,
        )
    }

    fn entry(
        &self,
        lookup: &LookupKey,
        is_match: impl Fn(&IndexedCredential) -> bool,
    ) -> Option<&IndexedCredential> {
        let found = self.credentials.find(lookup.hash(&self.hasher), |entry| {
            entry.lookup == *lookup && is_match(entry)
        });
        found.map(Arc::as_ref)
    }

    fn entry_of(&self, consumer: &str, lookup: &LookupKey) -> Option<&IndexedCredential> {
        self.entry(lookup, |entry| entry.owner.consumer.name == consumer)
    }

    /// Replaces the entry that has this lookup key in one of the scopes.
    fn set_entry(
        &mut self,
        lookup: &LookupKey,
        scopes: &[String],
        entry: Option<Arc<IndexedCredential>>,
    ) -> Option<Arc<IndexedCredential>> {
        self.credentials.set(
            lookup.hash(&self.hasher),
            |old| old.lookup == *lookup && scope::overlap(old.scopes(), scopes),
            entry,
        )
    }

    /// Returns the consumers in these scopes. An empty list means the default scope.
    ///
    /// ```
    /// use dgate_core::consumer::{Consumer, Consumers, Credential};
    ///
    /// let mut ann = Consumer::new("ann", vec![Credential::Key("s3cret".into())]);
    /// ann.scopes = vec!["shop".into()];
    /// let all = Consumers::new(vec![ann]).unwrap();
    /// assert!(all.by_key("s3cret").is_none());
    /// assert!(all.in_scopes(&["shop".into()]).by_key("s3cret").is_some());
    /// ```
    pub fn in_scopes<'a>(&'a self, scopes: &'a [String]) -> ScopedConsumers<'a> {
        ScopedConsumers { all: self, scopes }
    }

    /// Whether a consumer in any scope has this API key.
    pub(crate) fn contains_key(&self, key: &[u8]) -> bool {
        let lookup = LookupKey::for_api_key(key, &self.hasher);
        self.entry(&lookup, |_| true).is_some()
    }

    /// Whether there are no consumers.
    pub fn is_empty(&self) -> bool {
        self.names.is_empty()
    }

    pub(crate) fn metrics_for(&self, name: &str) -> Option<&ConsumerMetrics> {
        Some(&self.consumer(name)?.metrics)
    }

    /// Finds a consumer by name, in any scope.
    pub fn by_name(&self, name: &str) -> Option<&Arc<Identity>> {
        Some(&self.consumer(name)?.identity)
    }

    /// Returns when the credential was last used, with one-second precision, or `None` if it has
    /// not been used since the process started.
    pub fn last_used(&self, credential: &Credential) -> Option<SystemTime> {
        let lookup = LookupKey::new(credential, &self.hasher);
        self.in_scopes(&[]).entry(&lookup)?.last_used()
    }

    /// Like [`Self::last_used`], for a credential of the named consumer in any scope.
    // Used by `dgate-admin`.
    #[doc(hidden)]
    pub fn last_used_by(&self, consumer: &str, credential: &Credential) -> Option<SystemTime> {
        let lookup = LookupKey::new(credential, &self.hasher);
        self.entry_of(consumer, &lookup)?.last_used()
    }

    /// Returns whether `key` is a known API key that has expired. [`by_key`](Self::by_key) ignores
    /// expired keys.
    pub fn has_expired(&self, key: impl AsRef<[u8]>) -> bool {
        self.in_scopes(&[]).has_expired(key)
    }

    /// Finds a consumer by API key.
    pub fn by_key(&self, key: impl AsRef<[u8]>) -> Option<Found<'_>> {
        self.in_scopes(&[]).by_key(key)
    }

    /// Finds a consumer by user name. The caller still has to verify the password.
    pub fn by_username(&self, username: &str) -> Option<Found<'_>> {
        self.in_scopes(&[]).by_username(username)
    }

    /// Returns an arbitrary consumer's password credential. Verify against it when a user name is
    /// unknown, so that response times do not reveal which names exist.
    pub fn any_password(&self) -> Option<&BasicCredential> {
        self.in_scopes(&[]).any_password()
    }

    /// Finds a consumer by a token's `iss` claim, or by the claim configured in its place.
    pub fn by_issuer(&self, issuer: &str) -> Option<Found<'_>> {
        self.in_scopes(&[]).by_issuer(issuer)
    }

    /// Finds a consumer by HMAC key ID.
    pub fn by_hmac_id(&self, id: &str) -> Option<Found<'_>> {
        self.in_scopes(&[]).by_hmac_id(id)
    }
}

/// Lookups for a [`CredentialMatcher`](crate::plugin::CredentialMatcher), whose result must not depend on the
/// time. Never authenticate with them.
impl Consumers {
    /// Returns the name of the consumer that owns this API key, even if the key has expired.
    pub fn owner_of_key(&self, key: &[u8]) -> Option<&str> {
        self.in_scopes(&[]).owner_of_key(key)
    }

    /// Returns the name of the consumer that owns this user name, even if the credential has
    /// expired.
    pub fn owner_of_username(&self, username: &str) -> Option<&str> {
        self.in_scopes(&[]).owner_of_username(username)
    }

    /// Returns the name of the consumer that has a JWT credential for this issuer, even if the
    /// credential has expired.
    pub fn owner_of_issuer(&self, issuer: &str) -> Option<&str> {
        self.in_scopes(&[]).owner_of_issuer(issuer)
    }
}

impl<'a> ScopedConsumers<'a> {
    fn entry(self, lookup: &LookupKey) -> Option<&'a IndexedCredential> {
        scope::names(self.scopes).find_map(|name| {
            self.all
                .entry(lookup, |entry| scope::contains(entry.scopes(), name))
        })
    }

    fn find(self, lookup: &LookupKey) -> Option<Found<'a>> {
        let entry = self.entry(lookup).filter(|entry| !entry.is_expired())?;
        let consumer = &entry.owner.consumer;
        Some(Found {
            consumer,
            credential: consumer.credentials.get(entry.credential)?,
            entry,
        })
    }

    fn owner_of(self, lookup: &LookupKey) -> Option<&'a str> {
        Some(&self.entry(lookup)?.owner.consumer.name)
    }

    /// Like [`Consumers::has_expired`], within the scopes.
    pub fn has_expired(self, key: impl AsRef<[u8]>) -> bool {
        let entry = self.entry(&LookupKey::for_api_key(key.as_ref(), &self.all.hasher));
        entry.is_some_and(IndexedCredential::is_expired)
    }

    /// Like [`Consumers::by_key`], within the scopes.
    pub fn by_key(self, key: impl AsRef<[u8]>) -> Option<Found<'a>> {
        let key = key.as_ref();
        let found = self.find(&LookupKey::for_api_key(key, &self.all.hasher))?;
        let is_equal =
            matches!(found.credential, Credential::Key(stored) if stored.as_bytes() == key);
        is_equal.then_some(found)
    }

    /// Like [`Consumers::by_username`], within the scopes.
    pub fn by_username(self, username: &str) -> Option<Found<'a>> {
        self.find(&LookupKey::Username(username.to_owned()))
    }

    /// Like [`Consumers::any_password`], within the scopes.
    pub fn any_password(self) -> Option<&'a BasicCredential> {
        let by_scope = &self.all.first_passwords.0;
        let entry = scope::names(self.scopes).find_map(|name| by_scope.get(name))?;
        match entry.owner.consumer.credentials.get(entry.credential)? {
            Credential::Basic(basic) => Some(basic),
            _ => None,
        }
    }

    /// Like [`Consumers::by_issuer`], within the scopes.
    pub fn by_issuer(self, issuer: &str) -> Option<Found<'a>> {
        self.find(&LookupKey::Issuer(issuer.to_owned()))
    }

    /// Like [`Consumers::by_hmac_id`], within the scopes.
    pub fn by_hmac_id(self, id: &str) -> Option<Found<'a>> {
        self.find(&LookupKey::HmacId(id.to_owned()))
    }

    /// Like [`Consumers::owner_of_key`], within the scopes.
    pub fn owner_of_key(self, key: &[u8]) -> Option<&'a str> {
        self.owner_of(&LookupKey::for_api_key(key, &self.all.hasher))
    }

    /// Like [`Consumers::owner_of_username`], within the scopes.
    pub fn owner_of_username(self, username: &str) -> Option<&'a str> {
        self.owner_of(&LookupKey::Username(username.to_owned()))
    }

    /// Like [`Consumers::owner_of_issuer`], within the scopes.
    pub fn owner_of_issuer(self, issuer: &str) -> Option<&'a str> {
        self.owner_of(&LookupKey::Issuer(issuer.to_owned()))
    }
}

impl Found<'_> {
    /// Returns the consumer's identity, to be stored in the exchange.
    pub fn identity(&self) -> Arc<Identity> {
        self.entry.owner.identity.clone()
    }

    /// Returns the [`Credential::id`] as a header value, or `None` if it contains characters that
    /// headers do not allow.
    pub fn credential_id(&self) -> Option<HeaderValue> {
        self.entry.id.clone()
    }

    /// Sets the credential's last-used time to now.
    pub(crate) fn record_use(&self) {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let now = now.map_or(0, |since| since.as_secs());
        // All workers read this value, so it is written once a second at most.
        if self.entry.last_used.load(Relaxed) != now {
            self.entry.last_used.store(now, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(text: &str) -> Credential {
        Credential::Key(text.to_owned())
    }

    #[test]
    fn finds_consumers_by_each_kind_of_credential() {
        let alice = Consumer::new("alice", vec![key("k1"), key("k2")]);
        let basic = Credential::Basic(BasicCredential::new("bob", "pass"));
        let bob = Consumer::new("bob", vec![basic]);
        let all = Consumers::new(vec![alice, bob]).unwrap();
        assert_eq!(all.by_key("k2").unwrap().consumer.name, "alice");
        assert!(all.by_key("k3").is_none() && all.by_key("bob").is_none());
        assert_eq!(all.by_username("bob").unwrap().consumer.name, "bob");
        assert!(all.by_username("alice").is_none() && all.by_username("k1").is_none());
        assert_eq!(all.any_password().unwrap().username, "bob");
        assert!(all.by_issuer("bob").is_none());
        assert_eq!(all.by_name("bob").unwrap().name, "bob");
        assert!(all.by_name("k1").is_none());
    }

    #[test]
    fn rejects_duplicate_keys_without_revealing_them() {
        let two = vec![
            Consumer::new("a", vec![key("same")]),
            Consumer::new("b", vec![key("own"), key("same")]),
        ];
        let duplicates = Consumers::new(two).unwrap_err();
        assert_eq!(duplicates.len(), 1);
        assert_eq!(duplicates[0].at, 1);
        let text = duplicates[0].to_string();
        assert_eq!(text, "consumers `a` and `b` have the same key");
    }

    #[test]
    fn debug_output_and_ids_hide_credentials() {
        let all = Consumers::new(vec![Consumer::new("a", vec![key("hush")])]).unwrap();
        let found = all.by_key("hush").unwrap();
        // The output of `printf hush | sha256sum`.
        assert_eq!(found.credential_id().unwrap(), "dc8331bcb228");
        assert!(!format!("{all:?} {:?}", found.consumer).contains("hush"));
    }
    #[test]
    fn does_not_find_expired_credentials() {
        let old = key("old");
        let new = key("new");
        let past = SystemTime::UNIX_EPOCH;
        let future = SystemTime::now() + Duration::from_secs(3600);
        let mut ann = Consumer::new("ann", vec![old.clone(), new.clone(), key("endless")]);
        ann.expires_at
            .extend([(old.id(), past), (new.id(), future)]);
        let all = Consumers::new(vec![ann]).unwrap();
        assert!(all.by_key("old").is_none() && all.has_expired("old"));
        assert!(all.by_key("new").is_some() && !all.has_expired("new"));
        assert!(all.by_key("endless").is_some() && !all.has_expired("unknown"));
    }

    #[test]
    fn unchanged_credentials_keep_the_time_of_their_last_use() {
        let ann = |keys: &[&str]| Consumer::new("ann", keys.iter().copied().map(key).collect());
        let first = Consumers::new(vec![ann(&["a", "b"])]).unwrap();
        first.by_key("a").unwrap().record_use();
        assert!(first.last_used(&key("a")).is_some());
        assert_eq!(first.last_used(&key("b")), None);
        let second = first.renewed(vec![ann(&["b", "a"])]).unwrap();
        assert_eq!(second.last_used(&key("a")), first.last_used(&key("a")));
        // A request that started before the change counts too.
        first.by_key("b").unwrap().record_use();
        assert!(second.last_used(&key("b")).is_some());
        let without = second.renewed(vec![ann(&["b"])]).unwrap();
        let again = without.renewed(vec![ann(&["a", "b"])]).unwrap();
        assert_eq!(again.last_used(&key("a")), None);
        let reassigned = again.renewed(vec![Consumer::new("bob", vec![key("b")])]);
        assert_eq!(reassigned.unwrap().last_used(&key("b")), None);
    }
}
