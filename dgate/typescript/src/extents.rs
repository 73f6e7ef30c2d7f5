//! Records the source ranges of functions and classes, to implement `Function.prototype.toString`.
//!
//! QuickJS identifies a function by its position, and a class without a constructor by the position
//! of its closing brace. However, it assigns punctuation the column of the preceding word or space,
//! so both functions in `f(()=>1,()=>2)` would have the position of `f`. To make positions unique,
//! a space (a *gap*) is inserted before such punctuation. The probes of the debugger are wider gaps.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use swc_core::common::Spanned;
use swc_core::ecma::ast::*;
use swc_core::ecma::visit::{Visit, VisitWith};

use crate::span::range;

/// The source ranges of functions and classes, used by `dgate-js`. Constructors have no entry,
/// because they use their class's source text.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Extents {
    /// Ranges of bytes, sorted by their start.
    ranges: Vec<Range<u32>>,
    /// The inserted spaces, sorted by offset.
    gaps: Vec<Gap>,
    /// The text of each gap. Empty if the code has no probes, so that each gap is a space.
    texts: Vec<String>,
}

/// Text without line breaks that the engine gets in addition to the code.
pub(crate) struct Insertion {
    pub(crate) offset: u32,
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Gap {
    /// The byte offset in the original code.
    offset: u32,
    /// The position after gaps are inserted. Lines start at 1, and columns count bytes from 0.
    line: u32,
    column: u32,
}

impl Extents {
    pub(crate) fn new(code: &str, module: &Module) -> Self {
        let mut finder = ExtentFinder {
            code,
            extents: Vec::new(),
            class_ends: Vec::new(),
        };
        module.visit_with(&mut finder);
        let mut ranges = finder.extents;
        ranges.sort_by_key(|range| range.start);
        ranges.shrink_to_fit();
        let mut gap_offsets = finder.class_ends;
        gap_offsets.extend(ranges.iter().map(|range| range.start));
        gap_offsets.retain(|offset| needs_gap(code.as_bytes(), *offset as usize));
        gap_offsets.sort_unstable();
        gap_offsets.dedup();
        Self {
            ranges,
            gaps: locate_gaps(code.as_bytes(), &gap_offsets, |_| 1),
            texts: Vec::new(),
        }
    }

    /// Adds the probes of the debugger. Insertions at the same offset keep their order.
    pub(crate) fn insert(&mut self, code: &str, mut insertions: Vec<Insertion>) {
        insertions.extend(self.gaps.iter().map(|gap| Insertion {
            offset: gap.offset,
            text: " ".to_owned(),
        }));
        insertions.sort_by_key(|insertion| insertion.offset);
        let offsets: Vec<_> = insertions.iter().map(|added| added.offset).collect();
        self.texts = insertions.into_iter().map(|added| added.text).collect();
        self.gaps = locate_gaps(code.as_bytes(), &offsets, |index| {
            self.texts[index].len() as u32
        });
    }

    fn text(&self, gap: usize) -> &str {
        self.texts.get(gap).map_or(" ", String::as_str)
    }

    /// Returns `code` with the gaps inserted.
    #[must_use]
    pub fn with_gaps(&self, code: &str) -> String {
        let mut spaced = String::with_capacity(code.len() + self.gaps.len());
        let mut copied = 0;
        for (index, gap) in self.gaps.iter().enumerate() {
            spaced.push_str(&code[copied..gap.offset as usize]);
            spaced.push_str(self.text(index));
            copied = gap.offset as usize;
        }
        spaced.push_str(&code[copied..]);
        spaced
    }

    /// Counts the bytes of the gaps on `line` before `column`, a zero-based position in the code
    /// with gaps.
    #[must_use]
    pub fn gaps_before(&self, line: u32, column: u32) -> u32 {
        let first = self.gaps.partition_point(|gap| gap.line < line);
        let is_before = |gap: &Gap| gap.line == line && gap.column < column;
        let count = self.gaps[first..].partition_point(is_before);
        if self.texts.is_empty() {
            return count as u32;
        }
        let width =
            |index: usize| (self.text(index).len() as u32).min(column - self.gaps[index].column);
        (first..first + count).map(width).sum()
    }

    /// Returns the range of the innermost function or class that contains `offset` in the original
    /// code.
    #[must_use]
    pub fn around(&self, offset: usize) -> Option<Range<usize>> {
        let candidate_count = self
            .ranges
            .partition_point(|range| range.start as usize <= offset);
        let range = self.ranges[..candidate_count]
            .iter()
            .rfind(|range| offset < range.end as usize)?;
        Some(range.start as usize..range.end as usize)
    }
}

fn needs_gap(code: &[u8], offset: usize) -> bool {
    let is_punctuation = code
        .get(offset)
        .is_some_and(|byte| !byte.is_ascii_alphabetic());
    is_punctuation && offset > 0 && !code[offset - 1].is_ascii_whitespace()
}

/// Computes the line and column of a gap at each of the sorted offsets.
fn locate_gaps(code: &[u8], offsets: &[u32], width: impl Fn(usize) -> u32) -> Vec<Gap> {
    let mut gaps = Vec::with_capacity(offsets.len());
    let mut line = 1;
    let mut column = 0;
    let mut scanned = 0;
    for (index, &offset) in offsets.iter().enumerate() {
        for &byte in &code[scanned..offset as usize] {
            column += 1;
            if byte == b'\n' {
                line += 1;
                column = 0;
            }
        }
        gaps.push(Gap {
            offset,
            line,
            column,
        });
        column += width(index);
        scanned = offset as usize;
    }
    gaps
}

struct ExtentFinder<'a> {
    code: &'a str,
    extents: Vec<Range<u32>>,
    /// The offset of each class's closing brace.
    class_ends: Vec<u32>,
}

impl ExtentFinder<'_> {
    fn add(&mut self, node: &impl Spanned) {
        let (start, end) = range(node);
        self.extents.push(start..end);
    }

    /// Records a method, excluding the `static` keyword as `toString` does.
    fn add_method(&mut self, node: &impl Spanned, is_static: bool) {
        let (mut start, end) = range(node);
        let text = self.code.get(start as usize..end as usize);
        if is_static && let Some(rest) = text.and_then(|text| text.strip_prefix("static")) {
            start = end - rest.trim_start().len() as u32;
        }
        self.extents.push(start..end);
    }
}

impl Visit for ExtentFinder<'_> {
    fn visit_fn_decl(&mut self, node: &FnDecl) {
        self.add(&node.function.span);
        node.visit_children_with(self);
    }

    fn visit_fn_expr(&mut self, node: &FnExpr) {
        self.add(&node.function.span);
        node.visit_children_with(self);
    }

    fn visit_arrow_expr(&mut self, node: &ArrowExpr) {
        self.add(node);
        node.visit_children_with(self);
    }

    fn visit_class(&mut self, node: &Class) {
        self.class_ends.push(range(node).1.saturating_sub(1));
        self.add(node);
        node.visit_children_with(self);
    }

    fn visit_method_prop(&mut self, node: &MethodProp) {
        self.add(&node.function.span);
        node.visit_children_with(self);
    }

    fn visit_getter_prop(&mut self, node: &GetterProp) {
        self.add(&node.span);
        node.visit_children_with(self);
    }

    fn visit_setter_prop(&mut self, node: &SetterProp) {
        self.add(&node.span);
        node.visit_children_with(self);
    }

    fn visit_class_method(&mut self, node: &ClassMethod) {
        self.add_method(&node.span, node.is_static);
        node.visit_children_with(self);
    }

    fn visit_private_method(&mut self, node: &PrivateMethod) {
        self.add_method(&node.span, node.is_static);
        node.visit_children_with(self);
    }
}
