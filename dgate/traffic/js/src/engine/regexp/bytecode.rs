//! Decodes the bytecode produced by libregexp, the QuickJS regular expression compiler. Only this
//! file depends on the format.
//!
//! The format is internal to QuickJS, so its version is pinned. After an upgrade, compare this file
//! with `libregexp-opcode.h` and `lre_exec_backtrack`.

use super::class::{Case, Class, LINE_ENDS, Range, SPACES, complement};
use super::host::Host;
use super::step::{Assertion, Index, Loop, Step};
use std::collections::BTreeMap;

/// The header contains flags (2 bytes), the group count (1), the register count (1) and the code
/// length (4).
const HEADER_BYTES: usize = 8;

const FLAG_UNICODE: u16 = 1 << 4;
const FLAG_STICKY: u16 = 1 << 5;
const FLAG_UNICODE_SETS: u16 = 1 << 8;

/// The size of the prologue that tries every start position in a non-sticky pattern.
const SEARCH_LOOP_BYTES: usize = 11;

/// Opcodes. The suffix `_I` means case-insensitive, and `_M` means multiline.
mod op {
    pub(super) const CHAR: u8 = 1;
    pub(super) const CHAR_I: u8 = 2;
    pub(super) const CHAR32: u8 = 3;
    pub(super) const CHAR32_I: u8 = 4;
    pub(super) const DOT: u8 = 5;
    pub(super) const ANY: u8 = 6;
    pub(super) const SPACE: u8 = 7;
    pub(super) const NOT_SPACE: u8 = 8;
    pub(super) const LINE_START: u8 = 9;
    pub(super) const LINE_START_M: u8 = 10;
    pub(super) const LINE_END: u8 = 11;
    pub(super) const LINE_END_M: u8 = 12;
    pub(super) const GOTO: u8 = 13;
    pub(super) const SPLIT_GOTO_FIRST: u8 = 14;
    pub(super) const SPLIT_NEXT_FIRST: u8 = 15;
    pub(super) const MATCH: u8 = 16;
    pub(super) const LOOKAHEAD_MATCH: u8 = 17;
    pub(super) const NEGATIVE_LOOKAHEAD_MATCH: u8 = 18;
    pub(super) const SAVE_START: u8 = 19;
    pub(super) const SAVE_END: u8 = 20;
    pub(super) const SAVE_RESET: u8 = 21;
    pub(super) const LOOP: u8 = 22;
    pub(super) const LOOP_GREEDY: u8 = 23;
    pub(super) const LOOP_CHECKED_GREEDY: u8 = 25;
    pub(super) const LOOP_CHECKED_LAZY: u8 = 26;
    pub(super) const SET_I32: u8 = 27;
    pub(super) const WORD_BOUNDARY: u8 = 28;
    pub(super) const WORD_BOUNDARY_I: u8 = 29;
    pub(super) const NOT_WORD_BOUNDARY: u8 = 30;
    pub(super) const NOT_WORD_BOUNDARY_I: u8 = 31;
    pub(super) const BACK_REFERENCE: u8 = 32;
    pub(super) const BACK_REFERENCE_I: u8 = 33;
    pub(super) const RANGE: u8 = 36;
    pub(super) const RANGE_I: u8 = 37;
    pub(super) const RANGE32_I: u8 = 39;
    pub(super) const LOOKAHEAD: u8 = 40;
    pub(super) const NEGATIVE_LOOKAHEAD: u8 = 41;
    pub(super) const SET_CHAR_POS: u8 = 42;
    pub(super) const CHECK_ADVANCE: u8 = 43;
    pub(super) const PREV: u8 = 44;
}

/// The bytecode header.
#[derive(Clone, Copy)]
pub(crate) struct Header(pub(crate) [u8; HEADER_BYTES]);

impl Header {
    /// Returns the size of the header and code, excluding the trailing group names, which matching
    /// does not need.
    pub(crate) fn total_bytes(self) -> usize {
        let [.., a, b, c, d] = self.0;
        HEADER_BYTES + u32::from_ne_bytes([a, b, c, d]) as usize
    }

    /// Returns the number of capture slots. Group 0 is the whole match.
    pub(crate) fn group_slots(self) -> usize {
        2 * usize::from(self.0[2])
    }

    pub(crate) fn all_slots(self) -> usize {
        self.group_slots() + usize::from(self.0[3])
    }

    pub(super) fn is_unicode(self) -> bool {
        self.flags() & (FLAG_UNICODE | FLAG_UNICODE_SETS) != 0
    }

    pub(super) fn is_sticky(self) -> bool {
        self.flags() & FLAG_STICKY != 0
    }

    fn flags(self) -> u16 {
        u16::from_ne_bytes([self.0[0], self.0[1]])
    }
}

/// A decoded pattern, which matches at a single start position.
pub(super) struct Pattern {
    pub(super) header: Header,
    pub(super) steps: Vec<Step>,
    pub(super) classes: Vec<Class>,
}

/// Decodes a pattern. Returns `None` if it is too long, or contains a backreference inside a
/// lookbehind or to a duplicate group name.
pub(super) fn decode(bytecode: &[u8], host: &dyn Host) -> Option<Pattern> {
    let length = Index::try_from(bytecode.len()).ok()?;
    let header = Header(*bytecode.first_chunk()?);
    let mut decoder = Decoder {
        bytecode,
        offset: HEADER_BYTES,
        header,
        classes: Vec::new(),
        known_classes: BTreeMap::new(),
        host,
    };
    if !header.is_sticky() {
        decoder.offset += SEARCH_LOOP_BYTES;
    }
    let mut steps = Vec::new();
    let mut step_at_offset = vec![0; length.into()];
    while decoder.offset < bytecode.len() {
        step_at_offset[decoder.offset] = steps.len() as Index;
        steps.push(decoder.step()?);
    }
    for step in &mut steps {
        step.for_each_target(|target| *target = step_at_offset[usize::from(*target)]);
    }
    Some(Pattern {
        header,
        steps,
        classes: decoder.classes,
    })
}

struct Decoder<'a> {
    bytecode: &'a [u8],
    offset: usize,
    header: Header,
    classes: Vec<Class>,
    /// Deduplicates character classes by their encoded instruction.
    known_classes: BTreeMap<&'a [u8], Index>,
    host: &'a dyn Host,
}

impl Decoder<'_> {
    /// Reads one instruction. Its targets are still offsets in the bytecode.
    fn step(&mut self) -> Option<Step> {
        let code = self.byte()?;
        Some(match code {
            op::CHAR..=op::NOT_SPACE | op::RANGE..=op::RANGE32_I => {
                Step::Consume(self.class(code)?)
            }
            op::PREV => Step::Back,
            op::LINE_START => Step::Assert(Assertion::TextStart),
            op::LINE_START_M => Step::Assert(Assertion::LineStart),
            op::LINE_END => Step::Assert(Assertion::TextEnd),
            op::LINE_END_M => Step::Assert(Assertion::LineEnd),
            op::WORD_BOUNDARY..=op::NOT_WORD_BOUNDARY_I => Step::Assert(Assertion::WordBoundary {
                is_negative: code >= op::NOT_WORD_BOUNDARY,
                ignores_case: matches!(code, op::WORD_BOUNDARY_I | op::NOT_WORD_BOUNDARY_I),
            }),
            op::BACK_REFERENCE | op::BACK_REFERENCE_I => {
                let groups = self.byte()?;
                if groups != 1 {
                    return None;
                }
                Step::Backreference {
                    slot: self.group()?,
                    ignores_case: code == op::BACK_REFERENCE_I,
                }
            }
            op::GOTO => Step::Jump(self.target()?),
            op::SPLIT_GOTO_FIRST => Step::Split {
                preferred: self.target()?,
                fallback: self.offset as Index,
            },
            op::SPLIT_NEXT_FIRST => Step::Split {
                fallback: self.target()?,
                preferred: self.offset as Index,
            },
            op::SAVE_START => Step::Save(self.group()?),
            op::SAVE_END => Step::Save(self.group()? + 1),
            op::SAVE_RESET => Step::Clear {
                first: self.group()?,
                last: self.group()? + 1,
            },
            op::SET_CHAR_POS => Step::Save(self.register()?),
            op::CHECK_ADVANCE => Step::RequireProgress(self.register()?),
            op::SET_I32 => Step::SetCounter {
                slot: self.register()?,
                iterations: self.long()?,
            },
            op::LOOP..=op::LOOP_CHECKED_LAZY => Step::Loop(Loop {
                counter: self.register()?,
                optional_iterations: if code == op::LOOP { 0 } else { self.long()? },
                body: self.target()?,
                is_greedy: matches!(code, op::LOOP_GREEDY | op::LOOP_CHECKED_GREEDY),
                requires_progress: code >= op::LOOP_CHECKED_GREEDY,
            }),
            op::LOOKAHEAD | op::NEGATIVE_LOOKAHEAD => Step::Look {
                is_negative: code == op::NEGATIVE_LOOKAHEAD,
                after: self.target()?,
            },
            op::LOOKAHEAD_MATCH | op::NEGATIVE_LOOKAHEAD_MATCH => Step::EndLook,
            op::MATCH => Step::Match,
            _ => return None,
        })
    }

    /// Reads the rest of an instruction that tests a character.
    fn class(&mut self, code: u8) -> Option<Index> {
        let start = self.offset - 1;
        let ranges = self.ranges(code)?;
        let instruction = &self.bytecode[start..self.offset];
        if let Some(&known) = self.known_classes.get(instruction) {
            return Some(known);
        }
        let case = match code {
            op::CHAR_I | op::CHAR32_I | op::RANGE_I | op::RANGE32_I => Case::Folded {
                is_unicode: self.header.is_unicode(),
            },
            _ => Case::Exact,
        };
        let index = self.classes.len() as Index;
        self.classes.push(Class::new(ranges, case, self.host));
        self.known_classes.insert(instruction, index);
        Some(index)
    }

    fn ranges(&mut self, code: u8) -> Option<Vec<Range>> {
        let only = |character| vec![(character, character)];
        match code {
            op::CHAR | op::CHAR_I => self.short().map(only),
            op::CHAR32 | op::CHAR32_I => self.long().map(only),
            op::DOT => Some(complement(LINE_ENDS)),
            op::ANY => Some(complement(&[])),
            op::SPACE => Some(SPACES.to_vec()),
            op::NOT_SPACE => Some(complement(SPACES)),
            op::RANGE | op::RANGE_I => {
                let mut ranges = self.list_of_ranges(Self::short)?;
                // An upper bound of 0xffff means that the range is unbounded.
                if let Some((_, last @ 0xffff)) = ranges.last_mut() {
                    *last = u32::MAX;
                }
                Some(ranges)
            }
            _ => self.list_of_ranges(Self::long),
        }
    }

    fn list_of_ranges(&mut self, read: fn(&mut Self) -> Option<u32>) -> Option<Vec<Range>> {
        let count = self.short()?;
        (0..count)
            .map(|_| Some((read(self)?, read(self)?)))
            .collect()
    }

    /// Reads a relative jump and returns its absolute offset.
    fn target(&mut self) -> Option<Index> {
        let distance = self.long()?.cast_signed();
        let target = self.offset.checked_add_signed(distance as isize)?;
        (target < self.bytecode.len()).then_some(target as Index)
    }

    /// Reads a group number and returns the slot for the group's start position.
    fn group(&mut self) -> Option<Index> {
        let slot = 2 * Index::from(self.byte()?);
        (usize::from(slot) < self.header.group_slots()).then_some(slot)
    }

    /// Reads a register number and returns its slot.
    fn register(&mut self) -> Option<Index> {
        let slot = self.header.group_slots() + usize::from(self.byte()?);
        (slot < self.header.all_slots()).then_some(slot as Index)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take().map(u8::from_ne_bytes)
    }

    fn short(&mut self) -> Option<u32> {
        self.take().map(u16::from_ne_bytes).map(u32::from)
    }

    fn long(&mut self) -> Option<u32> {
        self.take().map(u32::from_ne_bytes)
    }

    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let bytes = *self.bytecode.get(self.offset..)?.first_chunk()?;
        self.offset += N;
        Some(bytes)
    }
}
