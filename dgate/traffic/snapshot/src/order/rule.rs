//! The rule for the order of a route's entries, as pure functions.
//!
//! Each entry wraps the entries after it. Only access control moves: up, in front of the first entry
//! that depends on it. No fixed order is right for both `[function, check]` and
//! `[guard, responder]`, so the rule reports such a list as an [`Ambiguity`] instead of guessing.
//!
//! The functions take the [`Item`]s in the listed order, and refer to them by their index.

/// What an item does, as far as the order is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Authentication,
    /// A rule for groups or IP addresses, or a `mock` that rejects.
    AccessRule,
    /// Serves a fixed response.
    Mock,
    Redirect,
    Transform,
    /// The hooks of a module with a `requestModifier`.
    Modifier,
    Handler,
    /// Hooks that only support an outer layer or a last handler, as those of `compress` and `cache`.
    Supporting,
    /// No hooks. The condition of an entry with only a request handler is decided here.
    Empty,
    Other,
}

impl Kind {
    pub(super) fn is_access_control(self) -> bool {
        matches!(self, Self::Authentication | Self::AccessRule)
    }

    /// Whether an earlier handler that responds takes nothing away by skipping the item.
    pub(super) fn is_passive(self) -> bool {
        matches!(self, Self::Supporting | Self::Empty)
    }

    pub(super) fn is_responder(self) -> bool {
        matches!(self, Self::Mock | Self::Redirect)
    }
}

/// The position that an item declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Undeclared,
    /// An exclusive plugin, such as `cors`.
    First,
    BeforeAuth,
    AfterAuth,
    Listed,
    Last,
}

/// The request handler of an entry, or its other hooks. An entry with both is two items: the hooks,
/// and then the handler.
#[derive(Clone, Debug)]
pub(super) struct Item {
    pub(super) kind: Kind,
    pub(super) place: Place,
    /// The list that contains the entry. Higher is more specific.
    pub(super) list: u8,
    /// The later items whose results it reads, or whose credential it replaces.
    pub(super) needs: Vec<usize>,
    /// The later items that it may have to precede, such as a login whose credential it provides.
    pub(super) prepares: Vec<usize>,
    /// The earlier items that write what it reads, or that use what it writes.
    pub(super) follows: Vec<usize>,
    /// Whether it may read parts of the request that it does not declare.
    pub(super) reads_any_field: bool,
    pub(super) is_conditional: bool,
    /// Whether the handler needs a later responder, as `cache` does.
    pub(super) wraps: bool,
    /// Whether the handler runs last although it may be a guard, because it also serves assets or
    /// because of a stored `request_handlers: last`.
    pub(super) is_deferred: bool,
}

impl Item {
    pub(super) fn new(kind: Kind, place: Place, list: u8) -> Self {
        Self {
            kind,
            place,
            list,
            needs: Vec::new(),
            prepares: Vec::new(),
            follows: Vec::new(),
            reads_any_field: false,
            is_conditional: false,
            wraps: false,
            is_deferred: false,
        }
    }

    /// Whether this is a request handler that may reject what later entries would serve.
    pub(super) fn may_guard(&self) -> bool {
        self.kind == Kind::Handler && self.place != Place::Last
    }

    /// Whether this is a last handler that may respond by itself, such as `files`.
    fn serves_last(&self) -> bool {
        self.place == Place::Last && !self.wraps
    }

    /// Whether all later access control moves in front of the item.
    pub(super) fn follows_access_control(&self) -> bool {
        match self.place {
            // It runs after everything else anyway.
            _ if self.is_deferred => false,
            Place::First | Place::BeforeAuth | Place::Last => false,
            Place::AfterAuth => true,
            Place::Undeclared | Place::Listed => matches!(self.kind, Kind::Handler | Kind::Mock),
        }
    }

    /// Whether the item moves along with the access control that is listed after it.
    pub(super) fn moves_along(&self) -> bool {
        self.kind.is_access_control() || self.place == Place::BeforeAuth
    }
}

/// Whether the item at `at` must follow the item at `later`, although it is listed first.
pub(super) fn waits(items: &[Item], at: usize, later: usize) -> bool {
    let item = &items[at];
    item.needs.contains(&later)
        || items[later].kind.is_access_control() && item.follows_access_control()
}

/// The items of a route after the moves.
pub(super) struct Arrangement {
    /// All items. Those in `last` have the place at which they would otherwise run.
    pub(super) chain: Vec<usize>,
    /// The items that run directly before the service, in the listed order.
    pub(super) last: Vec<usize>,
    /// The handler that takes the place of a missing service without declaring `last`.
    pub(super) function: Option<usize>,
    /// The index of each item in `chain`.
    ranks: Vec<usize>,
}

impl Arrangement {
    pub(super) fn new(items: &[Item], has_service: bool) -> Self {
        let (mut chain, others): (Vec<_>, Vec<_>) =
            (0..items.len()).partition(|at| items[*at].place == Place::First);
        chain.extend(move_access_control(items, others));
        let mut ranks = vec![0; items.len()];
        for (rank, at) in chain.iter().enumerate() {
            ranks[*at] = rank;
        }
        let function = function_of(items).filter(|_| !has_service);
        Self {
            last: last_items(items, function),
            chain,
            function,
            ranks,
        }
    }

    /// The items in execution order.
    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        let inline = self.chain.iter().filter(|at| !self.last.contains(at));
        inline.chain(&self.last).copied()
    }

    /// The items that are listed after the item at `at` but have moved in front of it, in execution
    /// order.
    pub(super) fn overtakers(&self, at: usize) -> impl DoubleEndedIterator<Item = usize> {
        let earlier = self.chain[..self.ranks[at]].iter().copied();
        earlier.filter(move |other| *other > at)
    }

    /// Like [`Self::overtakers`], without those that only move along.
    pub(super) fn passed_by(&self, items: &[Item], at: usize) -> Vec<usize> {
        let mut all: Vec<_> = self.overtakers(at).collect();
        all.retain(|other| moves_up(items, *other));
        all
    }

    /// The access control that is tried again before the item at `at` if its condition has skipped
    /// it, because an item in between may have rewritten the request.
    ///
    /// Moved access control is tried before each item that waits for it, and where it is listed.
    /// `at` is `None` for the end of the chain.
    pub(super) fn retried_before(&self, items: &[Item], at: Option<usize>) -> Vec<usize> {
        let rank = at.map_or(self.chain.len(), |at| self.ranks[at]);
        let Some(&previous) = self.chain[..rank].last() else {
            return Vec::new();
        };
        if items[previous].moves_along() && at.is_some_and(|at| at < previous) {
            return Vec::new();
        }
        let has_reached_listing = |control: usize| {
            let mut rest = self.chain[rank..].iter();
            rest.all(|other| *other > control)
        };
        let mut controls: Vec<_> = self.overtakers(previous).collect();
        controls.retain(|&control| {
            let is_due = at.is_some_and(|at| at < control && waits(items, at, control))
                || has_reached_listing(control);
            // A mock changes no request, and the control was tried directly before it.
            let is_tried = items[previous].kind == Kind::Mock && waits(items, previous, control);
            let moved = &items[control];
            moved.is_conditional && moved.kind.is_access_control() && is_due && !is_tried
        });
        controls
    }
}

/// Whether the item moves in front of those that wait for it. Besides access control, that is a
/// Rust plugin that provides a value that an earlier one needs.
fn moves_up(items: &[Item], at: usize) -> bool {
    items[at].kind.is_access_control() || items[..at].iter().any(|item| item.needs.contains(&at))
}

fn move_access_control(items: &[Item], mut chain: Vec<usize>) -> Vec<usize> {
    // A move only reorders the items up to `end`, so this visits each item once.
    for end in 0..chain.len() {
        let control = chain[end];
        let Some(start) = chain[..end]
            .iter()
            .position(|at| waits(items, *at, control))
        else {
            continue;
        };
        let stays_in_front =
            |at: usize| at == control || items[at].moves_along() && !waits(items, at, control);
        chain[start..=end].sort_by_key(|at| !stays_in_front(*at));
    }
    chain
}

/// The handler that takes the place of the service on a route without one, unless it declares
/// `last`. A `listed` one does so only if nothing else can respond.
fn function_of(items: &[Item]) -> Option<usize> {
    let always_responds = |item: &Item| item.kind.is_responder() && !item.is_conditional;
    if items.iter().any(always_responds) {
        return None;
    }
    let at = items
        .iter()
        .rposition(|item| item.kind == Kind::Handler && !item.wraps)?;
    let is_function = match items[at].place {
        Place::Undeclared => true,
        Place::Listed => !items.iter().any(Item::serves_last),
        _ => false,
    };
    is_function.then_some(at)
}

/// A handler that runs last without declaring so may be a guard, so it takes along the later items
/// that would serve past it.
fn last_items(items: &[Item], function: Option<usize>) -> Vec<usize> {
    let first_deferred = items.iter().position(|item| item.is_deferred);
    let is_last = |at: &usize| {
        let item = &items[*at];
        let follows = |handler: Option<usize>| handler.is_some_and(|handler| handler <= *at);
        match item.kind {
            Kind::Handler => {
                item.place == Place::Last || function == Some(*at) || follows(first_deferred)
            }
            Kind::Mock | Kind::Redirect => follows(first_deferred) || follows(function),
            _ => false,
        }
    };
    (0..items.len()).filter(is_last).collect()
}

/// A pair of items whose order only the author of `undeclared` can decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ambiguity {
    pub(super) undeclared: usize,
    pub(super) other: usize,
    pub(super) reason: AmbiguityReason,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AmbiguityReason {
    /// The other item runs only if the handler passes requests on.
    RunsAfterHandler,
    /// The handler takes the place of the service, so the other one, which is last, would serve
    /// past it.
    FollowsLastHandler,
    /// The other item would move in front of an item that may have to precede it.
    PassesEntry,
    /// An inherited modifier precedes the other item, which is the access control of a later list.
    FollowsInheritedModifier,
}

/// Finds what makes a route an error in new input.
pub(super) fn ambiguities(items: &[Item], has_service: bool) -> Vec<Ambiguity> {
    // A list means the same after its route gets a service.
    let arrangement = Arrangement::new(items, true);
    let function = function_of(items).filter(|_| !has_service);
    let mut found = Vec::new();
    for (at, item) in items.iter().enumerate() {
        if item.place != Place::Undeclared {
            continue;
        }
        let mut report = |other, reason| {
            found.push(Ambiguity {
                undeclared: at,
                other,
                reason,
            });
        };
        if item.kind == Kind::Handler {
            for other in arrangement.running().skip_while(|other| *other != at) {
                let later = &items[other];
                if other != at && later.place != Place::Last && !later.kind.is_passive() {
                    report(other, AmbiguityReason::RunsAfterHandler);
                }
            }
            if function == Some(at)
                && let Some(other) = items[..at].iter().position(Item::serves_last)
            {
                report(other, AmbiguityReason::FollowsLastHandler);
            }
            continue;
        }
        let must_precede = |other: &usize| {
            item.kind == Kind::Modifier && items[*other].kind == Kind::Authentication
                || item.prepares.contains(other)
        };
        let passed_by = arrangement.passed_by(items, at);
        if let Some(other) = passed_by.into_iter().find(must_precede) {
            report(other, AmbiguityReason::PassesEntry);
        } else if let Some(other) = access_control_of_later_list(items, at) {
            report(other, AmbiguityReason::FollowsInheritedModifier);
        }
    }
    found
}

/// For a modifier whose own list does not authenticate after it.
fn access_control_of_later_list(items: &[Item], at: usize) -> Option<usize> {
    let modifier = &items[at];
    let is_own_login =
        |other: &Item| other.kind == Kind::Authentication && other.list == modifier.list;
    if modifier.kind != Kind::Modifier || items[at..].iter().any(is_own_login) {
        return None;
    }
    (at..items.len())
        .find(|other| items[*other].kind.is_access_control() && items[*other].list > modifier.list)
}

/// Finds the items of data from before release 5.0 that need `before-auth` to keep their place.
/// The lists below `route_list` are inherited.
///
/// A `mock` or `redirect` after a handler is left out, because the handler ran before it, and so
/// before the access control.
pub(super) fn marks(items: &[Item], route_list: u8) -> Vec<usize> {
    let arrangement = Arrangement::new(items, true);
    let is_passed = |at: usize| !arrangement.passed_by(items, at).is_empty();
    let mut found = Vec::new();
    for (at, item) in items.iter().enumerate() {
        let has_no_place = matches!(item.kind, Kind::Handler | Kind::Empty);
        if item.place != Place::Undeclared || item.kind.is_access_control() || has_no_place {
            continue;
        }
        let follows_handler = items[..at].iter().any(Item::may_guard);
        // After a handler, a needless mark would let later access control take it past that guard.
        if item.kind == Kind::Modifier && item.list < route_list && !follows_handler {
            found.push(at);
            continue;
        }
        let Some(last_control) = arrangement.passed_by(items, at).pop() else {
            found.extend(access_control_of_later_list(items, at).map(|_| at));
            continue;
        };
        let is_read = item.prepares.iter().any(|other| *other <= last_control)
            || (at + 1..=last_control).any(|other| items[other].reads_any_field);
        let moves_with_handler =
            item.kind.is_responder() || item.kind == Kind::Transform && !is_read;
        let mut followed = item.follows.iter();
        let follows_unmarked = followed.any(|other| is_passed(*other) && !found.contains(other));
        let has_passed_handler = follows_handler && !item.needs.contains(&last_control);
        let has_moved = follows_handler && moves_with_handler
            || follows_unmarked
            || !item.needs.is_empty() && !has_passed_handler;
        if !has_moved {
            found.push(at);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTS: [&str; 4] = ["global", "namespace", "service", "route"];
    const ROUTE: u8 = 3;

    /// Reads `namespace: a, b (last); route: c; no service`.
    fn parse(text: &str) -> (Vec<&str>, Vec<Item>, bool) {
        let mut names = Vec::new();
        let mut items = Vec::new();
        for (owner, entries) in text.split("; ").filter_map(|list| list.split_once(": ")) {
            let list = LISTS.iter().position(|known| *known == owner).unwrap() as u8;
            for entry in entries.split(", ") {
                let (name, position) = entry.split_once(' ').unwrap_or((entry, ""));
                let (kind, default) = match name {
                    "key-auth" | "jwt" | "login?" => (Kind::Authentication, Place::Undeclared),
                    "acl" | "ip-restriction" => (Kind::AccessRule, Place::Undeclared),
                    "handler" | "assets" => (Kind::Handler, Place::Undeclared),
                    "challenge" => (Kind::Handler, Place::Listed),
                    "files" | "cache" => (Kind::Handler, Place::Last),
                    "modifier" => (Kind::Modifier, Place::Undeclared),
                    "ip-ban" => (Kind::Modifier, Place::BeforeAuth),
                    "mock" => (Kind::Mock, Place::Undeclared),
                    "transform" => (Kind::Transform, Place::Undeclared),
                    "cors" => (Kind::Other, Place::First),
                    "compress" => (Kind::Supporting, Place::Undeclared),
                    _ => (Kind::Other, Place::Undeclared),
                };
                let place = match position {
                    "(listed)" => Place::Listed,
                    "(last)" => Place::Last,
                    "(before-auth)" => Place::BeforeAuth,
                    "(after-auth)" => Place::AfterAuth,
                    _ => default,
                };
                names.push(name);
                items.push(Item {
                    is_conditional: name == "mock" || name.ends_with('?'),
                    wraps: name == "cache",
                    is_deferred: name == "assets",
                    ..Item::new(kind, place, list)
                });
            }
        }
        for (at, name) in names.iter().enumerate() {
            let later = at + 1..names.len();
            match *name {
                "acl" | "quota" => {
                    items[at].needs = later.filter(|at| names[*at] == "key-auth").collect();
                }
                "audit" => items[at].prepares = later.collect(),
                _ => {}
            }
        }
        (names, items, !text.ends_with("no service"))
    }

    fn running(text: &str) -> String {
        let (names, items, has_service) = parse(text);
        let arrangement = Arrangement::new(&items, has_service);
        Vec::from_iter(arrangement.running().map(|at| names[at])).join(", ")
    }

    fn is_refused(text: &str) -> bool {
        let (_, items, has_service) = parse(text);
        !ambiguities(&items, has_service).is_empty()
    }

    #[test]
    fn only_access_control_moves() {
        #[rustfmt::skip]
        let cases = [
            ("route: rate-limit, modifier, key-auth", "rate-limit, modifier, key-auth"),
            ("route: handler (listed), rate-limit, key-auth", "key-auth, handler, rate-limit"),
            ("route: handler (listed), mock, ip-restriction", "ip-restriction, handler, mock"),
            ("service: modifier (after-auth), acl; route: key-auth", "key-auth, acl, modifier"),
            ("service: modifier (before-auth), acl; route: key-auth", "modifier, key-auth, acl"),
            ("namespace: mock; route: key-auth", "key-auth, mock"),
            ("namespace: mock (before-auth); route: key-auth", "mock, key-auth"),
            ("namespace: handler; route: ip-ban, key-auth, cors", "cors, ip-ban, key-auth, handler"),
            ("namespace: handler (last); route: rate-limit", "rate-limit, handler"),
            ("namespace: handler; route: modifier (before-auth), jwt", "modifier, jwt, handler"),
            ("route: handler (last), challenge; no service", "challenge, handler"),
            ("namespace: challenge; route: rate-limit, files; no service", "challenge, rate-limit, files"),
            ("route: challenge, csrf; no service", "csrf, challenge"),
            ("route: handler, compress, cache", "handler, compress, cache"),
            ("route: assets, rate-limit, key-auth", "rate-limit, key-auth, assets"),
        ];
        for (lists, expected) in cases {
            assert_eq!(running(lists), expected, "{lists}");
            assert!(!is_refused(lists), "{lists}");
        }
    }

    #[test]
    fn refuses_an_order_that_only_the_author_can_decide() {
        for lists in [
            "route: handler, rate-limit, key-auth",
            "service: modifier; route: key-auth",
            "namespace: handler (listed); route: modifier, jwt",
            "route: handler, rate-limit; no service",
            "namespace: handler; route: rate-limit",
            "namespace: handler (listed), audit; route: ip-restriction",
            "route: handler, challenge; no service",
            "route: files, handler; no service",
            "route: assets, challenge",
        ] {
            assert!(is_refused(lists), "{lists}");
        }
    }

    #[test]
    fn a_handler_that_runs_last_without_declaring_so_still_guards() {
        let lists = "route: handler, mock, rate-limit; no service";
        assert_eq!(running(lists), "rate-limit, handler, mock");
        let lists = "namespace: handler; route: challenge; no service";
        assert_eq!(running(lists), "handler, challenge");
        let lists = "route: assets, challenge, mock, rate-limit";
        assert_eq!(running(lists), "rate-limit, assets, challenge, mock");
    }

    #[test]
    fn marks_the_stored_entries_that_access_control_would_newly_pass() {
        for (lists, expected) in [
            ("route: handler, rate-limit, mock, key-auth", "rate-limit"),
            ("route: handler, transform, key-auth", ""),
            ("route: handler, quota, key-auth", ""),
            ("route: handler, quota, key-auth, ip-restriction", "quota"),
            ("service: modifier, acl; route: key-auth", "modifier"),
            ("service: modifier (after-auth); route: key-auth", ""),
            ("namespace: mock; route: key-auth", "mock"),
            ("namespace: challenge; service: modifier", ""),
            ("namespace: challenge, modifier; route: jwt", "modifier"),
            ("namespace: assets, modifier; route: jwt", "modifier"),
        ] {
            let (names, items, _) = parse(lists);
            let marked = marks(&items, ROUTE).into_iter().map(|at| names[at]);
            assert_eq!(Vec::from_iter(marked).join(", "), expected, "{lists}");
        }
    }

    #[test]
    fn moved_access_control_is_tried_again_after_each_chance_to_rewrite_the_request() {
        let (names, items, _) =
            parse("service: modifier (after-auth), rate-limit, challenge; route: login?, csrf");
        let arrangement = Arrangement::new(&items, true);
        let mut tried = Vec::new();
        for at in arrangement.running().map(Some).chain([None]) {
            tried.extend(arrangement.retried_before(&items, at));
            tried.extend(at);
        }
        assert_eq!(
            Vec::from_iter(tried.into_iter().map(|at| names[at])).join(", "),
            "login?, modifier, rate-limit, login?, challenge, login?, csrf"
        );
    }
}
