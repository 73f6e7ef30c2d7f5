//! Finds the entries that release 4.0 ran before some access control, and that now run after it
//! although their list is valid. `dgate check --upgrade` names them.

use super::entry::{Listed, ROUTE_LIST};
use super::member::ListPosition;
use super::rule::{Arrangement, Item, Kind, Place, ambiguities, marks};

/// An entry without a position that access control newly passes.
#[derive(Clone)]
pub(crate) struct Reordered {
    pub(crate) listing: ListPosition,
    /// The entry's name in messages.
    pub(crate) name: String,
    /// The name of the last access control that passes the entry.
    pub(crate) control: String,
    /// What to add, and when that is not necessary.
    pub(crate) advice: String,
}

/// Access control that newly passes an item of the rule.
struct Pass {
    item: usize,
    control: usize,
    /// Whether `before-auth` gives the item its earlier place. It does not for a response that
    /// would then overtake a handler.
    is_reversible: bool,
}

fn new_passes(items: &[Item]) -> Vec<Pass> {
    let arrangement = Arrangement::new(items, true);
    let marked = marks(items, ROUTE_LIST);
    let mut found = Vec::new();
    for (at, item) in items.iter().enumerate() {
        // Plugins such as `compress` and `cache` have their effect wherever they are listed.
        if item.kind.is_passive() {
            continue;
        }
        let Some(control) = arrangement.passed_by(items, at).pop() else {
            continue;
        };
        let is_reversible = marked.contains(&at);
        let was_public =
            item.kind.is_responder() && item.place == Place::Undeclared && item.needs.is_empty();
        if is_reversible || was_public {
            found.push(Pass {
                item: at,
                control,
                is_reversible,
            });
        }
    }
    found
}

pub(super) fn find_reordered(listed: &Listed<'_>) -> Box<[Reordered]> {
    let items = &listed.items;
    let mut passes = new_passes(items);
    if passes.is_empty() {
        return Box::default();
    }
    // An error already asks for the position of these items.
    let errors = ambiguities(items, true);
    passes.retain(|pass| errors.iter().all(|error| error.undeclared != pass.item));

    // Most handlers without a position are functions, and access control stays behind those.
    let is_undeclared_handler =
        |item: &Item| item.kind == Kind::Handler && item.place == Place::Undeclared;
    let mut with_functions = items.clone();
    for item in &mut with_functions {
        if is_undeclared_handler(item) {
            item.place = Place::Last;
        }
    }
    let certain = new_passes(&with_functions);

    let describe = |pass: &Pass| {
        let entry = listed.entry(pass.item);
        let control = listed.entry(pass.control).name();
        // The entry's field may already have a value for its request handler.
        let line = |position: &str| match entry.position {
            Some(_) => format!("`export const position = \"{position}\";` to its module"),
            None => format!("`position: {position}` to its entry"),
        };
        let keep = if pass.is_reversible {
            format!("add {} to keep the earlier order", line("before-auth"))
        } else {
            format!("exempt its requests with `unless` on `{control}` to keep them public")
        };
        let mut advice = format!(
            "{keep}, or add {} to accept the new order",
            line("after-auth")
        );
        if certain.iter().all(|other| other.item != pass.item)
            && let Some(handler) = items.iter().position(is_undeclared_handler)
        {
            let handler = listed.entry(handler).name();
            advice += &format!(". Neither is necessary if `{handler}` declares `last`");
        }
        Reordered {
            listing: entry.listing,
            name: entry.name(),
            control,
            advice,
        }
    };
    passes.iter().map(describe).collect()
}
