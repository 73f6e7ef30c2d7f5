//! The state's support for rollouts (canary releases): stores them, resolves their webhook secrets,
//! and builds each rollout's *candidate*, which is the configuration with the pending change
//! applied.

use super::State;
use crate::input::{Diagnostic, Span};
use crate::resource::rollout::{Notify, Rollout, Specs, secret_name};
use crate::resource::{Key, Kind, MissingResource, Spec};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The number of finished rollouts to retain.
const MAX_FINISHED_ROLLOUTS: usize = 200;

impl State {
    /// All rollouts by id.
    pub fn rollouts(&self) -> &BTreeMap<u64, Arc<Rollout>> {
        &self.rollouts
    }

    /// The running and paused rollouts.
    pub fn active_rollouts(&self) -> impl Iterator<Item = &Arc<Rollout>> {
        self.rollouts.values().filter(|rollout| rollout.is_active())
    }

    /// Inserts or replaces a rollout. Evicts the oldest other finished rollout if the retention
    /// limit is exceeded.
    pub fn put_rollout(&mut self, rollout: Rollout) {
        let all = Arc::make_mut(&mut self.rollouts);
        let id = rollout.id;
        all.insert(id, Arc::new(rollout));
        let mut ended = all.values().filter(|r| !r.is_active()).map(|r| r.id);
        if ended.clone().count() > MAX_FINISHED_ROLLOUTS
            && let Some(oldest) = ended.find(|other| *other != id)
        {
            all.remove(&oldest);
        }
    }

    /// Returns whether `key` identifies a service for TCP streams. A rollout cannot change such a
    /// service, because it only splits HTTP requests.
    pub fn serves_streams(&self, key: &Key) -> bool {
        if key.kind != Kind::Service {
            return false;
        }
        let is_tcp = self
            .get(key)
            .is_some_and(|stored| stored.spec.is_tcp_service());
        // Also check for referring streams, because a service without URLs has no scheme.
        let uses_service =
            |spec: &Spec| matches!(spec, Spec::Stream(stream) if stream.service == key.name);
        let mut streams = self.of_kind_in_namespace(Kind::Stream, &key.namespace);
        is_tcp || streams.any(|(_, stored)| uses_service(&stored.spec))
    }

    /// Builds the state for a rollout's candidate: its namespace with the changes applied, plus the
    /// secrets that global plugins use.
    ///
    /// Unchanged rollout resources are shared with an `older` result, so that the compiler does not
    /// rebuild them.
    pub fn candidate(&self, rollout: &Rollout, older: Option<&Self>) -> Self {
        let mut state = self.clone();
        state.checkpoints = Default::default();
        let namespace = rollout.settings.namespace.as_str();
        state.resources.retain_groups(
            |a, b| a.kind == b.kind && a.namespace == b.namespace,
            |key| match key.kind {
                Kind::Domain | Kind::Stream => false,
                Kind::Namespace | Kind::Secret if key.namespace == "default" => true,
                _ => key.namespace == namespace,
            },
        );
        let older = older.filter(|older| older.keys == self.keys);
        let at = rollout.created_at;
        for spec in rollout.candidate.0.iter() {
            match older.and_then(|older| older.get(&spec.key())) {
                Some(known) if known.spec == *spec => state.insert_stored(known.clone()),
                _ => state.insert(spec.clone(), rollout.base_revision + 1, at, at),
            }
        }
        for key in rollout.deletes() {
            state.delete(&key);
        }
        state
    }
}

impl Rollout {
    /// Returns the [content digests](State::version) of the candidate's resources, even after the
    /// rollout has ended.
    pub fn digests(&self, state: &State) -> Vec<String> {
        let current = self.candidate.0.iter().map(|spec| state.version(spec));
        current.chain(self.versions.iter().cloned()).collect()
    }

    /// Stores the final statistics and discards the data that only an active rollout needs.
    pub fn close(&mut self, state: &State, final_stats: Option<Json>) {
        self.versions = self.digests(state);
        self.candidate = Specs::default();
        self.baseline = None;
        self.figures = final_stats;
    }
}

impl Notify {
    /// Returns a copy of the webhook with its secret references resolved.
    ///
    /// # Errors
    /// Fails if a secret is missing or a value is invalid.
    pub fn resolved(&self, state: &State, namespace: &str) -> Result<Self, Vec<Diagnostic>> {
        let value = |pointer: &str, text: &str| {
            resolve_secret(state, namespace, text).map_err(|error| vec![error.below(pointer)])
        };
        let secret = self.secret.as_deref();
        let resolved = Self {
            url: value("/notify/url", &self.url)?,
            secret: secret
                .map(|text| value("/notify/secret", text))
                .transpose()?,
        };
        let errors = resolved.check();
        if !errors.is_empty() {
            return Err(errors);
        }
        Ok(resolved)
    }
}

/// Resolves a secret reference, or returns a literal value. The result is trimmed, because a secret
/// from a file may end with a newline.
fn resolve_secret(state: &State, namespace: &str, text: &str) -> Result<String, Diagnostic> {
    let Some(name) = secret_name(text) else {
        return Ok(text.trim().to_owned());
    };
    let stored = state.get(&Key::new(Kind::Secret, namespace, name));
    let Some(Spec::Secret(secret)) = stored.map(|stored| &stored.spec) else {
        let missing = MissingResource::new(Kind::Secret, namespace, name);
        let mut error = missing.at("");
        error.detail += ": create it before the rollout";
        return Err(error);
    };
    match secret.data.as_deref().unwrap_or_default().trim() {
        data if secret_name(data).is_some() => {
            let detail =
                format!("secret `{name}` refers to another secret: store the value itself");
            Err(Diagnostic::new("", Span::NONE, detail))
        }
        data => Ok(data.to_owned()),
    }
}
