//! Words the notes of `dgate check --upgrade`: one for each entry that access control newly passes,
//! however many routes inherit it.

use super::Snapshot;
use super::handler_order::owner_of;
use crate::order::Reordered;
use dgate_model::problem::Problem;
use dgate_model::resource::{Key, Kind};
use std::collections::BTreeMap;

/// An entry, as the first chain that has it describes it, and the routes on which it moves.
struct Affected {
    entry: Reordered,
    routes: Vec<Key>,
}

impl Snapshot {
    /// The live entries that are valid, but run after access control that release 4.0 ran later.
    /// Each message has the line to add.
    pub fn reordered_entries(&self) -> Vec<Problem> {
        let mut all = BTreeMap::new();
        self.artifacts.visit_chains(&mut |key, owners, order| {
            for entry in order.into_iter().flat_map(|it| it.reordered_entries()) {
                let Some(owner) = owner_of(entry.listing, owners) else {
                    continue;
                };
                let inherits = key.kind == Kind::Route && *key != owner;
                let slot = all.entry((owner, entry.listing.index));
                let affected = slot.or_insert_with(|| Affected {
                    entry: entry.clone(),
                    routes: Vec::new(),
                });
                affected.routes.extend(inherits.then(|| key.clone()));
            }
        });
        let notes = all.into_iter().map(|((owner, index), affected)| {
            Problem::invalid(&owner, format!("/plugins/{index}"), affected.describe())
        });
        notes.collect()
    }
}

impl Affected {
    fn describe(&self) -> String {
        let Reordered {
            name,
            control,
            advice,
            ..
        } = &self.entry;
        let place = match &*self.routes {
            [] => String::new(),
            [route] => format!(" on {route}"),
            [route, ..] => format!(" on {route} ({} routes are affected)", self.routes.len()),
        };
        format!("plugin `{name}`: it now runs after `{control}`{place}: {advice}")
    }
}
