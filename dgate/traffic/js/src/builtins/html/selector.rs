//! Parses CSS selectors for `HTMLRewriter`, and rejects selectors that `lol_html` would match
//! incorrectly.

use lol_html::Selector;
use rquickjs::{Ctx, Exception, Result};

/// Limits on a selector's length and number of parentheses, because selectors are parsed and
/// compiled recursively.
const MAX_LENGTH: usize = 1024;
const MAX_PARENTHESES: usize = 32;

const UNSUPPORTED_NEGATION: &str = "an argument of :not must be one tag, class, id, attribute or pseudo-class, and a nested :not \
    must have one argument: for p:not(.a.b), write \"p:not(.a), p:not(.b)\"";

pub(super) fn parse(ctx: &Ctx<'_>, text: &str) -> Result<Selector> {
    let parsed = if text.len() > MAX_LENGTH || text.matches('(').count() > MAX_PARENTHESES {
        Err("it has more than 1024 bytes or 32 parentheses".to_owned())
    } else {
        match text.parse::<Selector>() {
            Ok(_) if has_complex_negation(text) => Err(UNSUPPORTED_NEGATION.to_owned()),
            parsed => parsed.map_err(|error| error.to_string()),
        }
    };
    parsed.map_err(|reason| {
        let message = format!("invalid selector \"{text:.60}\": {reason}");
        Exception::throw_type(ctx, &message)
    })
}

/// Returns an upper bound on the number of descendant and child combinators.
pub(super) fn combinators(text: &str) -> usize {
    let parts = |selector: &str| {
        selector
            .split(|letter: char| letter.is_ascii_whitespace() || letter == '>')
            .filter(|part| !part.is_empty())
            .count()
    };
    text.split(',')
        .map(|selector| parts(selector).saturating_sub(1))
        .sum()
}

/// Detects `:not` arguments that `lol_html` misinterprets. It combines all conditions with AND, so
/// it treats `:not(.a.b)` as `:not(.a):not(.b)`, and `:not(:not(.a, .b))` as `.a.b`.
///
/// `text` must be a valid selector. Any other parentheses then contain only a number or an `An+B`
/// formula, which counts as one simple selector.
fn has_complex_negation(text: &str) -> bool {
    // For each open parenthesis: whether its current argument has begun.
    let mut argument_begun: Vec<bool> = Vec::new();
    let mut quote = None;
    let mut in_brackets = false;
    let mut bytes = text.bytes().peekable();
    while let Some(byte) = bytes.next() {
        if byte == b'\\' {
            bytes.next();
        }
        match byte {
            _ if quote.is_some() => quote = quote.filter(|end| *end != byte),
            b'"' | b'\'' => quote = Some(byte),
            b'/' if bytes.next_if_eq(&b'*').is_some() => {
                while bytes.any(|byte| byte == b'*') && bytes.next_if_eq(&b'/').is_none() {}
            }
            _ if in_brackets => in_brackets = byte != b']',
            _ if byte.is_ascii_whitespace() => {}
            b'(' => argument_begun.push(false),
            b')' => argument_begun.truncate(argument_begun.len().saturating_sub(1)),
            b',' if argument_begun.len() > 1 => return true,
            b'.' | b'#' | b'[' | b':' if argument_begun.last() == Some(&true) => return true,
            _ => {
                in_brackets = byte == b'[';
                if let Some(last) = argument_begun.last_mut() {
                    *last = byte != b',';
                }
            }
        }
    }
    false
}
