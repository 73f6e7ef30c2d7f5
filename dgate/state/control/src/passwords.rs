//! Hashes the passwords in a changeset, and sets the creation time of new credentials. This happens
//! before the changeset is recorded, so that all replicas store identical values.

use super::{ChangeSet, Op, Rejection};
use dgate_core::consumer::{BasicCredential, Credential};
use dgate_core::password::{self, Digests, verify};
use dgate_model::resource::{Consumer, Spec, State};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use time::OffsetDateTime;

/// The maximum number of cached verifications (2 MiB). Passwords beyond the limit are verified
/// every time, which is slow.
const MAX_CACHED: usize = 65_536;

/// Hashes passwords. Successful verifications are cached, because every reload reapplies all
/// passwords in the configuration file.
#[derive(Default)]
pub(super) struct Hasher {
    digests: Digests,
    verified: Mutex<HashSet<[u8; 32]>>,
}

impl Hasher {
    /// Hashes the passwords of a changeset and sets the creation times of its credentials.
    ///
    /// # Errors
    /// Fails if the system cannot provide random numbers or enough memory.
    pub(super) fn hash(&self, change: &mut ChangeSet, current: &State) -> Result<(), Rejection> {
        self.hash_all(change, current)?;
        let now = dgate_ledger::clock::now();
        set_creation_times(change, current, now);
        Ok(())
    }

    /// Hashes on all cores, because each password takes 20 ms of CPU time. Unchanged passwords keep
    /// their hashes.
    fn hash_all(&self, change: &mut ChangeSet, current: &State) -> Result<(), Rejection> {
        let mut work = Vec::new();
        for op in &mut change.ops {
            let Op::Put(spec, _) = op else { continue };
            let stored = current.get(&spec.key()).map(|stored| &stored.spec);
            let Spec::Consumer(consumer) = &mut **spec else {
                continue;
            };
            for credential in consumer.credentials.iter_mut().flatten() {
                if let Credential::Basic(basic) = credential
                    && basic.password.is_some()
                {
                    let stored = match stored {
                        Some(Spec::Consumer(stored)) => {
                            stored_password_hash(stored, &basic.username)
                        }
                        _ => None,
                    };
                    work.push((basic, stored));
                }
            }
        }
        let threads = match work.len() {
            0 => return Ok(()),
            count => std::thread::available_parallelism().map_or(1, |n| n.get().min(count)),
        };
        let work = Mutex::new(work.into_iter());
        let failed = Mutex::new(false);
        let next = || work.lock().next();
        let run = || {
            while let Some((basic, stored)) = next() {
                if self.replace(basic, stored).is_none() {
                    *failed.lock() = true;
                }
            }
        };
        std::thread::scope(|scope| {
            for _ in 1..threads {
                // If a thread cannot start, the others do its work.
                let _ = std::thread::Builder::new().spawn_scoped(scope, run);
            }
            run();
        });
        if failed.into_inner() {
            Err(Rejection::invalid(
                "",
                "cannot hash a password: the random number generator failed or memory is exhausted",
            ))
        } else {
            Ok(())
        }
    }

    /// Replaces the password with its hash. Returns `None` if that fails.
    fn replace(&self, basic: &mut BasicCredential, stored: Option<&str>) -> Option<()> {
        let password = basic.password.take()?;
        if let Some(hash) = stored {
            let cache_key = self.digests.of(&[hash, &password]);
            let is_cached = self.verified.lock().contains(&cache_key);
            if is_cached || verify(&password, hash) {
                self.cache_verification(cache_key);
                basic.password_hash = Some(hash.to_owned());
                return Some(());
            }
        }
        let hash = password::hash(&password)?;
        self.cache_verification(self.digests.of(&[&hash, &password]));
        basic.password_hash = Some(hash);
        Some(())
    }

    fn cache_verification(&self, cache_key: [u8; 32]) {
        let mut verified = self.verified.lock();
        if verified.len() < MAX_CACHED {
            verified.insert(cache_key);
        }
    }
}

fn stored_password_hash<'a>(consumer: &'a Consumer, username: &str) -> Option<&'a str> {
    let all = consumer.credentials.iter().flatten();
    let mut hashes = all.filter_map(|credential| match credential {
        Credential::Basic(basic) if basic.username == username => basic.password_hash.as_deref(),
        _ => None,
    });
    hashes.next()
}

/// Sets the creation times of new credentials. Credentials of new consumers have none, because they
/// are as old as their consumer.
fn set_creation_times(change: &mut ChangeSet, current: &State, now: OffsetDateTime) {
    for op in &mut change.ops {
        let Op::Put(spec, _) = op else { continue };
        let stored = current.get(&spec.key()).map(|stored| &stored.spec);
        let Spec::Consumer(consumer) = &mut **spec else {
            continue;
        };
        if consumer.credentials.is_none() {
            continue;
        }
        let stored_consumer = match stored {
            Some(Spec::Consumer(consumer)) => Some(consumer),
            _ => None,
        };
        let created_at = stored_consumer.is_some().then_some(now);
        let stored = stored_consumer
            .into_iter()
            .flat_map(|consumer| consumer.entries());
        let stored: BTreeMap<_, _> = stored.map(|entry| (entry.credential.id(), entry)).collect();
        let mut entries: Vec<_> = consumer.entries().collect();
        for entry in &mut entries {
            let same = stored.get(&entry.credential.id());
            let same = same.filter(|stored| stored.credential == entry.credential);
            entry.times.created_at = same.map_or(created_at, |stored| stored.times.created_at);
        }
        consumer.set_entries(entries);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_model::resource::{Key, Kind};

    fn put(name: &str, credentials: Vec<Credential>) -> Op {
        let spec = serde_json::from_value(serde_json::json!({ "name": name }));
        let mut consumer: Consumer = spec.unwrap();
        consumer.credentials = Some(credentials);
        Op::Put(Box::new(Spec::Consumer(Box::new(consumer))), String::new())
    }

    fn hashes(change: &ChangeSet) -> Vec<String> {
        let mut all = Vec::new();
        for op in &change.ops {
            let Op::Put(spec, _) = op else { continue };
            let Spec::Consumer(consumer) = &**spec else {
                continue;
            };
            for credential in consumer.credentials.iter().flatten() {
                if let Credential::Basic(basic) = credential {
                    assert_eq!(basic.password, None);
                    all.push(basic.password_hash.clone().unwrap());
                }
            }
        }
        all
    }

    #[test]
    fn replaces_passwords_and_keeps_the_hashes_of_unchanged_ones() {
        let basic =
            |name: &str, password: &str| Credential::Basic(BasicCredential::new(name, password));
        let given = "$2b$04$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy";
        let known = Credential::Basic(BasicCredential::hashed("c", given));
        let mut change = ChangeSet::default();
        change
            .ops
            .push(put("x", vec![basic("a", "one"), basic("b", "two"), known]));
        let hasher = Hasher::default();
        hasher.hash(&mut change, &State::default()).unwrap();
        let first = hashes(&change);
        assert!(verify("one", &first[0]) && verify("two", &first[1]) && !verify("one", &first[1]));
        assert!(first[0].starts_with("$argon2id$v=19$m=19456,t=2,p=1$"));
        assert_eq!(first[2], given);

        let mut state = State::default();
        let Some(Op::Put(spec, _)) = change.ops.pop() else {
            panic!()
        };
        state.put(*spec, time::OffsetDateTime::UNIX_EPOCH);
        assert!(
            state
                .get(&Key::new(Kind::Consumer, "default", "x"))
                .is_some()
        );
        let mut again = ChangeSet::default();
        again
            .ops
            .push(put("x", vec![basic("a", "one"), basic("b", "other")]));
        again.ops.push(put("y", vec![basic("c", "one")]));
        hasher.hash(&mut again, &state).unwrap();
        let second = hashes(&again);
        assert_eq!(second[0], first[0]);
        assert_ne!(second[1], first[1]);
        assert_ne!(second[2], first[0]);
    }
    #[test]
    fn sets_creation_times_of_credentials_that_are_added_later() {
        let key = |text: &str| Credential::Key(text.to_owned());
        let created = |op: &Op| {
            let Op::Put(spec, _) = op else { panic!() };
            let Spec::Consumer(consumer) = &**spec else {
                panic!()
            };
            let all = consumer.entries().map(|entry| entry.times.created_at);
            all.collect::<Vec<_>>()
        };
        let mut state = State::default();
        let mut write = |keys: Vec<Credential>, now: OffsetDateTime| {
            let mut change = ChangeSet {
                ops: vec![put("x", keys)],
                ..ChangeSet::default()
            };
            set_creation_times(&mut change, &state, now);
            let dates = created(&change.ops[0]);
            let Some(Op::Put(spec, _)) = change.ops.pop() else {
                panic!()
            };
            (dates, state.put(*spec, now))
        };
        let at = |seconds| OffsetDateTime::from_unix_timestamp(seconds).unwrap();
        assert_eq!(write(vec![key("a")], at(1)), (vec![None], true));
        let both = || vec![key("b"), key("a")];
        assert_eq!(write(both(), at(2)), (vec![Some(at(2)), None], true));
        assert_eq!(write(both(), at(3)), (vec![Some(at(2)), None], false));
    }
}
