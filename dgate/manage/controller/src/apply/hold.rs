//! Keeps the gateway's last good state for objects whose inputs cannot be read, while all other
//! changes are applied.
//!
//! A restarted controller has no earlier translation, so it recognizes the resources to keep by
//! their tags.

use super::change::Change;
use crate::resource::{ResourceKey, SourceId, is_input_tag};
use ahash::HashMap;
use dgate_model::resource::Kind;
use std::collections::HashSet;

/// What the controller knows about a resource in the gateway.
pub(super) struct StoredResource {
    /// `None` if the content is unknown.
    pub(super) fingerprint: Option<u64>,
    pub(super) source: SourceId,
    pub(super) input_tags: Box<[String]>,
    pub(super) has_mtls: bool,
}

impl StoredResource {
    pub(super) fn new(tags: Vec<String>, has_mtls: bool) -> Self {
        Self {
            fingerprint: None,
            has_mtls,
            source: SourceId::from_tags(&tags),
            input_tags: tags.into_iter().filter(|tag| is_input_tag(tag)).collect(),
        }
    }
}

/// The sources whose resources must stay in the gateway.
#[derive(Default, PartialEq)]
pub(crate) struct Hold {
    /// Objects with an incomplete translation, each with the tags of its unavailable inputs. If the
    /// gateway has all these tags, it serves the same version of the object with those inputs, so
    /// its resources are frozen. Otherwise the translation is applied, which fails closed: a new
    /// restriction must not leave an earlier public route in place.
    pub(crate) objects: HashMap<SourceId, Vec<String>>,
    /// Inputs, such as TLS Secrets, whose resources can be updated but not deleted.
    pub(crate) inputs: HashSet<SourceId>,
}

impl Hold {
    /// Removes the items that would modify held resources from a change.
    pub(super) fn restrict(
        &self,
        change: &mut Change,
        stored: &HashMap<ResourceKey, StoredResource>,
    ) {
        if self.objects.is_empty() && self.inputs.is_empty() {
            return;
        }
        let stored_tags: HashSet<&String> = stored
            .values()
            .flat_map(|resource| resource.input_tags.iter())
            .collect();
        let mut frozen = HashSet::new();
        for (source, awaited) in &self.objects {
            if awaited.iter().all(|tag| stored_tags.contains(tag)) {
                frozen.insert(*source);
            }
        }
        change
            .puts
            .retain(|put| !frozen.contains(&put.desired.resource.source));
        change.deletions.retain(|key| {
            // The references of a frozen route are unknown.
            let may_be_referenced = !frozen.is_empty()
                && matches!(key.kind, Kind::Secret | Kind::Service | Kind::Module);
            let is_held = stored.get(key).is_some_and(|resource| {
                // A frozen route would become public without the domain that validates its clients.
                let may_protect = resource.has_mtls && !frozen.is_empty();
                may_protect
                    || frozen.contains(&resource.source)
                    || self.inputs.contains(&resource.source)
            });
            !may_be_referenced && !is_held
        });
    }
}
