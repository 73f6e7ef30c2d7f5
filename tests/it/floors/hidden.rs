//! Checks that the built-in plugins use only the documented API of `dgate-core`, so that other
//! plugins can do the same.
//!
//! The check does not know the types of values. It therefore forbids the name of a hidden method or
//! field on any value. If a plugin has an item of its own with such a name, rename one of the two.

use super::paths::{blanked, is_word, use_tree, without_tests, words};
use super::{Module, assert_none, relative_path, root, sources, text_of};

const DOC_HIDDEN: &str = "#[doc(hidden)]";

/// A hidden item, by the way in which code refers to it.
#[derive(Debug, PartialEq)]
enum Hidden {
    /// A module or an item of a module. It is a segment of a path.
    Item(String),
    /// A method of a type. It is called.
    Method(String),
    /// A method of a trait. It is called or implemented.
    TraitMethod(String),
    /// A function of a type without `self`, as `Type::name`.
    Function(String),
    /// A field, a variant or a constant.
    Member(String),
}

#[test]
fn plugins_use_no_hidden_item() {
    let mut core = sources(&root().join("dgate/core/src"));
    // The items in `internal/` are only reachable through that module, which is itself hidden.
    core.retain(|path| !path.parent().unwrap().ends_with("internal"));
    let hidden: Vec<_> = core
        .iter()
        .flat_map(|path| hidden_in(&text_of(path)))
        .collect();
    assert!(
        hidden.contains(&Hidden::Item("internal".into())),
        "the scan missed `internal`"
    );

    let mut violations = Vec::new();
    for path in sources(&root().join("plugins")) {
        for item in uses_in(&text_of(&path), &hidden) {
            let file = relative_path(&path, &root());
            violations.push(format!(
                "{file} uses the hidden {item:?} of dgate-core: make it public and document it"
            ));
        }
    }
    assert_none(violations);
}

/// The hidden items that a file declares. The parsing relies on rustfmt's layout.
fn hidden_in(text: &str) -> Vec<Hidden> {
    let mut items = Vec::new();
    if !text.contains("hidden)") {
        return items;
    }
    let code = blanked(text);
    assert_eq!(
        code.matches("doc(hidden").count(),
        code.matches(DOC_HIDDEN).count(),
        "this check reads only `{DOC_HIDDEN}`"
    );
    for (at, _) in code.match_indices(DOC_HIDDEN) {
        let (before, mut item) = code.split_at(at);
        // Skips the attributes, so that `item` starts with the declaration.
        while item.starts_with("#[") {
            item = item.split_once("]\n").unwrap().1.trim_start();
        }

        // An indented attribute belongs to a member.
        if before.ends_with(' ') {
            let owner = before
                .lines()
                .rfind(|line| line.starts_with("impl") || line.starts_with("pub"));
            items.push(member(owner.unwrap(), item));
        } else if item.starts_with("impl") {
            // A hidden `impl` hides all its public members.
            let (block, _) = item.split_once("\n}").unwrap();
            let owner = block.lines().next().unwrap();
            let public = block.match_indices("\n    pub ");
            items.extend(public.map(|(at, _)| member(owner, block[at..].trim_start())));
        } else if let Some(tree) = item.strip_prefix("pub use ") {
            for (mut path, alias) in use_tree(tree) {
                items.push(Hidden::Item(alias.or(path.pop()).unwrap()));
            }
        } else {
            items.push(Hidden::Item(declared_name(item)));
        }
    }
    items
}

/// The member at the start of `item`. `owner` is the first line of its type, its trait or its
/// `impl`.
fn member(owner: &str, item: &str) -> Hidden {
    let name = declared_name(item);
    let signature = item.split(['{', ';']).next().unwrap();
    if !item.lines().next().unwrap().contains("fn ") {
        Hidden::Member(name)
    } else if !owner.starts_with("impl") {
        Hidden::TraitMethod(name)
    } else if words(signature, "self").next().is_some() || owner.starts_with("impl<") {
        Hidden::Method(name)
    } else {
        Hidden::Function(format!("{}::{name}", declared_name(owner)))
    }
}

/// The first word of an item that is not a keyword.
fn declared_name(item: &str) -> String {
    const KEYWORDS: &str =
        "async const enum fn impl macro_rules mod pub static struct trait type unsafe";
    let mut all = item.split(|c| !is_word(c)).filter(|word| !word.is_empty());
    let name = all.find(|word| KEYWORDS.split(' ').all(|keyword| keyword != *word));
    name.unwrap().to_owned()
}

/// The hidden items that a file of a plugin uses.
fn uses_in<'a>(text: &str, hidden: &'a [Hidden]) -> Vec<&'a Hidden> {
    let module = Module::new(String::new(), without_tests(blanked(text)));
    let code = &module.code;
    let imported = module
        .names
        .iter()
        .filter(|(_, path)| path[0] == "dgate_core");
    // The segments of all paths that start with `dgate_core`, or with a name imported from it.
    let mut segments = Vec::new();
    for start in imported
        .map(|(name, _)| name.as_str())
        .chain(["dgate_core"])
    {
        for (path, _) in words(code, start).flat_map(|at| use_tree(&code[at..])) {
            segments.extend(path);
        }
    }
    let has_glob = segments.iter().any(|segment| segment == "*");
    let is_used = |item: &&Hidden| match item {
        Hidden::Item(name) if has_glob => words(code, name).next().is_some(),
        Hidden::Item(name) => segments.contains(name),
        Hidden::Method(name) => is_called(code, name),
        Hidden::TraitMethod(name) => {
            is_called(code, name) || words(code, &format!("fn {name}")).next().is_some()
        }
        Hidden::Function(name) | Hidden::Member(name) => words(code, name).next().is_some(),
    };
    hidden.iter().filter(is_used).collect()
}

/// Whether the code calls a method, or names it in a path.
fn is_called(code: &str, method: &str) -> bool {
    words(code, method).any(|at| {
        let before = &code[..at];
        let after = &code[at + method.len()..];
        before.ends_with("::") || before.ends_with('.') && after.starts_with(['(', ':'])
    })
}

#[test]
fn check_detects_exactly_the_uses_of_hidden_items() {
    let hidden = hidden_in(
        "
#[doc(hidden)]
pub mod internal;
#[doc(hidden)]
pub use span::{sample, begin as start};
#[doc(hidden)]
pub struct Observer;
pub struct Client {
    #[doc(hidden)]
    pub port: u16,
}
pub trait Hooks {
    #[doc(hidden)]
    #[inline]
    fn in_place(&self) {}
}
#[doc(hidden)]
impl Client {
    pub fn new() -> Self {}
    pub async fn retire(&self) {}
}
",
    );

    // Each snippet uses exactly one of the hidden items above.
    for code in [
        "use dgate_core::{Body, internal::clock};",
        "use dgate_core::trace as t; fn f() { t::start() }",
        "use dgate_core::trace::*; fn f() { sample() }",
        "use dgate_core::Observer;",
        "ctx.client().port",
        "let Client { port, .. } = client;",
        "impl Hooks for Own { fn in_place(&self) {} }",
        "Client::new()",
        "client.retire().await",
        "clients.map(Client::retire)",
    ] {
        assert_eq!(uses_in(code, &hidden).len(), 1, "{code}");
    }

    // The same names, but as the plugin's own items, on another type or in a comment.
    let unrelated_code = "use crate::internal::sample; fn retire() { Vec::new() } // port\n";
    assert!(uses_in(unrelated_code, &hidden).is_empty());
}
