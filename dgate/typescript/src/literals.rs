//! Blanks out long string and template literals before parsing, so that they do not inflate the
//! stack size estimate.
//!
//! `nesting` finds literals heuristically, and a mistake must not cause a stack overflow. The
//! parser therefore receives spaces instead of their contents. If it finds a literal at exactly the
//! same range, the original content is restored.

use std::ops::Range;

use swc_core::ecma::ast::{Expr, Lit, Module, Str, TplElement};
use swc_core::ecma::visit::{VisitMut, VisitMutWith};

use crate::parse::{self, range};

/// Replaces the given ranges of `source` with spaces.
pub(crate) fn blank(source: &str, contents: &[Range<usize>]) -> String {
    let mut blanked = String::with_capacity(source.len());
    for content in contents {
        blanked.push_str(&source[blanked.len()..content.start]);
        blanked.push_str(&" ".repeat(content.len()));
    }
    blanked.push_str(&source[blanked.len()..]);
    blanked
}

/// Restores the original contents in the syntax tree. Returns whether every range was a valid
/// literal.
pub(crate) fn restore(module: &mut Module, source: &str, contents: &[Range<usize>]) -> bool {
    if contents.is_empty() {
        return true;
    }
    let mut restorer = LiteralRestorer {
        source,
        contents,
        restored: vec![false; contents.len()],
    };
    module.visit_mut_with(&mut restorer);
    !restorer.restored.contains(&false)
}

struct LiteralRestorer<'a> {
    source: &'a str,
    contents: &'a [Range<usize>],
    /// Whether each range in `contents` has been restored.
    restored: Vec<bool>,
}

impl LiteralRestorer<'_> {
    fn find(&self, start: usize, end: usize) -> Option<usize> {
        let found = self
            .contents
            .binary_search_by_key(&start, |content| content.start);
        found.ok().filter(|index| self.contents[*index].end == end)
    }
}

impl VisitMut for LiteralRestorer<'_> {
    fn visit_mut_str(&mut self, node: &mut Str) {
        let (start, end) = range(&node.span);
        let quoted = start as usize..end as usize;
        if let Some(index) = self.find(quoted.start + 1, quoted.end.saturating_sub(1))
            && let Some(Expr::Lit(Lit::Str(original))) = parse::expression(&self.source[quoted])
        {
            node.value = original.value;
            node.raw = original.raw;
            self.restored[index] = true;
        }
    }

    fn visit_mut_tpl_element(&mut self, node: &mut TplElement) {
        let (start, end) = range(&node.span);
        let content = start as usize..end as usize;
        if let Some(index) = self.find(content.start, content.end)
            && let Some(Expr::Tpl(mut template)) =
                parse::expression(&format!("`{}`", &self.source[content]))
            && let Some(original) = template.quasis.pop()
        {
            node.cooked = original.cooked;
            node.raw = original.raw;
            self.restored[index] = true;
        }
    }
}
