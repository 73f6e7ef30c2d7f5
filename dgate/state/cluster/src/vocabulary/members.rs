//! Caches each member's vocabulary (the plugins, fields and enum values that it supports), and
//! validates resources against it.

use super::terms::{ShippedModules, Vocabulary, describe};
use crate::peers::{Peers, Recipient};
use crate::types::{Member, known_command_kinds};
use crate::wire;
use dgate_core::Registry;
use dgate_model::input::release_4_0::OLDER_NODE;
use dgate_model::resource::{Spec, State};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Separates the command kinds from the digest in [`Member::commands`].
const SEPARATOR: char = '-';

/// The maximum number of cached vocabularies.
const MAX_BUILDS: usize = 32;

/// The timeout for compatibility queries to a member.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The vocabularies of this node and of members that run different builds.
pub(crate) struct Vocabularies {
    own: Vocabulary,
    own_digest: u64,
    by_digest: Mutex<BTreeMap<u64, Arc<Vocabulary>>>,
}

impl Vocabularies {
    pub(crate) fn new(plugins: &Registry) -> Self {
        let own = Vocabulary::new(plugins);
        Self {
            own_digest: own.digest(),
            own,
            by_digest: Mutex::default(),
        }
    }

    pub(crate) fn own(&self) -> &Vocabulary {
        &self.own
    }

    /// Returns this node's value for [`Member::commands`]. The digest is decimal, so that it cannot
    /// be mistaken for command kind letters.
    pub(crate) fn own_commands(&self) -> String {
        format!("{}{SEPARATOR}{}", known_command_kinds(), self.own_digest)
    }

    /// Returns whether a member supports the same command kinds as this node. Unlike a vocabulary,
    /// they depend only on the release.
    pub(crate) fn has_same_kinds(member: &Member) -> bool {
        member.commands.split(SEPARATOR).next() == Some(known_command_kinds().as_str())
    }

    /// Returns whether a member supports exactly the same features as this node.
    pub(crate) fn is_same(&self, member: &Member) -> bool {
        member.commands == self.own_commands()
    }

    /// Fetches a member's vocabulary, unless it is cached. This corrects the digest in `member`,
    /// which is stale between a node's restart with another build and its rejoining.
    pub(crate) async fn fetch(&self, peers: &Peers, id: u64, member: &mut Member) {
        if vocabulary_digest(member) == Some(self.own_digest)
            || self.cached_vocabulary(member).is_some()
        {
            return;
        }
        let to = Recipient::member(id, member);
        let request =
            peers.query::<Vocabulary>(&to, "vocabulary", wire::message(&()), RESPONSE_TIMEOUT);
        if let Ok(vocabulary) = request.await {
            let kinds = member.commands.split(SEPARATOR).next().unwrap_or_default();
            member.commands = format!("{kinds}{SEPARATOR}{}", vocabulary.digest());
            self.remember(vocabulary);
        }
    }

    pub(super) fn remember(&self, vocabulary: Vocabulary) {
        let mut known = self.by_digest.lock();
        if known.len() >= MAX_BUILDS {
            known.pop_first();
        }
        known.insert(vocabulary.digest(), Arc::new(vocabulary));
    }

    /// Checks that a member supports everything that `resources` use. `accepted` is a state that
    /// the member is already known to support.
    pub(crate) fn check<'a>(
        &self,
        (id, member): (u64, &Member),
        resources: impl Iterator<Item = &'a Spec>,
        accepted: Option<&'a State>,
    ) -> Result<(), String> {
        if vocabulary_digest(member) == Some(self.own_digest) {
            return Ok(());
        }
        let accepted_specs = || {
            let stored = accepted.into_iter().flat_map(State::all);
            stored.map(|(_, stored)| &stored.spec)
        };
        let mut resources: Vec<_> = resources.collect();
        let mut modules = ShippedModules::default();
        modules.add(accepted_specs().chain(resources.iter().copied()));
        // A module that becomes a shipped plugin inherits the settings of the entries that list it.
        let is_shipped = |spec: &&Spec| matches!(spec, Spec::Module(module) if module.is_shipped());
        if resources.iter().any(is_shipped) {
            let written: BTreeSet<_> = resources.iter().map(|spec| spec.key()).collect();
            resources.extend(
                accepted_specs()
                    .filter(|spec| !spec.plugins().is_empty() && !written.contains(&spec.key())),
            );
        }
        if let Some(member_vocabulary) = self.cached_vocabulary(member) {
            return match self.first_unsupported_term(&member_vocabulary, &resources, &modules) {
                Some(unknown) => Err(format!(
                    "{OLDER_NODE} {id} does not know {unknown}: upgrade or remove that node"
                )),
                None => Ok(()),
            };
        }
        let mut confirmed_terms = Vocabulary::default();
        let mut accepted_modules = ShippedModules::default();
        accepted_modules.add(accepted_specs());
        for spec in accepted_specs() {
            let used = self.own.used_by(spec, &accepted_modules);
            confirmed_terms
                .0
                .extend(used.into_iter().map(str::to_owned));
        }
        match self.first_unsupported_term(&confirmed_terms, &resources, &modules) {
            Some(unknown) => Err(format!(
                "{OLDER_NODE} {id} may not know {unknown}, and the node does not respond: start or remove that node"
            )),
            None => Ok(()),
        }
    }

    fn cached_vocabulary(&self, member: &Member) -> Option<Arc<Vocabulary>> {
        let digest = vocabulary_digest(member)?;
        self.by_digest.lock().get(&digest).cloned()
    }

    fn first_unsupported_term(
        &self,
        member_vocabulary: &Vocabulary,
        resources: &[&Spec],
        modules: &ShippedModules<'_>,
    ) -> Option<String> {
        resources.iter().find_map(|spec| {
            let used = self.own.used_by(spec, modules);
            let term = used
                .into_iter()
                .find(|term| !member_vocabulary.0.contains(*term))?;
            Some(format!("{} in {}", describe(term), spec.key()))
        })
    }
}

/// Returns a member's vocabulary digest. A recovery records none until the node starts.
fn vocabulary_digest(member: &Member) -> Option<u64> {
    member.commands.split_once(SEPARATOR)?.1.parse().ok()
}
