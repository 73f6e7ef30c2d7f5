//! `HTMLRewriter`, based on `lol_html`.
//!
//! A JavaScript handler may await a promise, but `lol_html` cannot suspend a handler. Each document
//! therefore passes through two parsers with the same selectors. The first parser records the
//! handler calls ([`record`]). `rewriter.ts` then runs the handlers on these records and collects
//! their edits. The second parser makes the same calls and applies the edits ([`replay`]).
//! [`rewrite`] owns both parsers.

mod memory;
mod plan;
mod record;
mod replay;
mod rewrite;
mod selector;

use super::builtin::Builtin;

pub(super) const MODULES: &[Builtin] = &[
    part!("html/rewriter")
        .natives(&[rewrite::install])
        .globals(&["HTMLRewriter"]),
    part!("html/tokens"),
];
