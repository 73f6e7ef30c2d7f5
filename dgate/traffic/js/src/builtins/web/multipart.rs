//! Splits a `multipart/form-data` body (RFC 7578) into parts, for `formData()` in `body.ts`.
//!
//! Names are parsed as browsers encode them: a backslash is an ordinary character, and a quote is
//! `%22`. Existing crates are not used because they are asynchronous, copy each part, and treat
//! backslashes as escapes.

use crate::engine::json::time_limit_error;
use crate::engine::pausable::may_continue;
use crate::engine::raw;
use crate::engine::text::Text;
use crate::engine::vm::vm;
use memchr::memmem;
use rquickjs::function::Func;
use rquickjs::{Ctx, Exception, Object, Result, Value};
use std::ops::Range;

/// Maximum size of a part's headers.
const MAX_HEAD: usize = 16 * 1024;

type ParseResult<T> = std::result::Result<T, &'static str>;

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("parts", Func::from(parts))
}

/// Returns `{name, filename, encodedFilename, type, start, end}` for each of the first `max_parts`
/// parts.
fn parts<'js>(
    ctx: Ctx<'js>,
    body: Value<'js>,
    Text(boundary): Text,
    max_parts: usize,
) -> Result<Vec<Object<'js>>> {
    let vm = vm(&ctx)?;
    let body = raw::copy_bytes(&body).unwrap_or_default();
    let invalid = |reason| Exception::throw_type(&ctx, &format!("invalid form data: {reason}"));
    let mut reader = PartReader::new(&body, &boundary).map_err(invalid)?;
    let mut parts = Vec::new();
    while parts.len() < max_parts
        && let Some(part) = reader.part().map_err(invalid)?
    {
        if !may_continue(&vm.clock) {
            return Err(time_limit_error(&ctx));
        }
        let object = Object::new(ctx.clone())?;
        object.set("name", part.name)?;
        object.set("filename", part.filename)?;
        object.set("encodedFilename", part.encoded_filename)?;
        object.set("type", part.kind)?;
        object.set("start", part.content.start)?;
        object.set("end", part.content.end)?;
        parts.push(object);
    }
    Ok(parts)
}

#[derive(Default)]
pub(super) struct Part {
    name: Option<String>,
    filename: Option<String>,
    /// The parameter `filename*` (RFC 8187).
    encoded_filename: Option<String>,
    kind: Option<String>,
    pub(super) content: Range<usize>,
}

pub(super) struct PartReader<'a> {
    body: &'a [u8],
    /// A line break, two dashes and the boundary.
    delimiter: memmem::Finder<'static>,
    /// The start of the next part. `None` after the last delimiter.
    next: Option<usize>,
}

impl<'a> PartReader<'a> {
    pub(super) fn new(body: &'a [u8], boundary: &str) -> ParseResult<Self> {
        let delimiter = format!("\r\n--{boundary}");
        let mut reader = Self {
            body,
            delimiter: memmem::Finder::new(&delimiter).into_owned(),
            next: None,
        };
        // The first delimiter needs no line break before it.
        let first = &delimiter.as_bytes()[2..];
        let is_first = body.starts_with(first) && reader.ends_delimiter(first.len());
        if !is_first {
            let missing = "the body does not contain the boundary of its Content-Type";
            reader.skip_past_delimiter(0).ok_or(missing)?;
        }
        Ok(reader)
    }

    /// Returns whether the boundary that ends at `at` is a complete delimiter and not the prefix of
    /// a longer line. If so, advances to the next part.
    fn ends_delimiter(&mut self, at: usize) -> bool {
        let rest = &self.body[at..];
        let is_last = rest.starts_with(b"--");
        let start = if is_last { 2 } else { 0 };
        let is_blank = |byte: &&u8| matches!(byte, b' ' | b'\t');
        let end = start + rest[start..].iter().take_while(is_blank).count();
        let is_complete_delimiter = match &rest[end..] {
            [b'\r', b'\n', ..] => true,
            [] | [b'\n', ..] => is_last,
            _ => false,
        };
        if is_complete_delimiter {
            self.next = (!is_last).then_some(at + end + 2);
        }
        is_complete_delimiter
    }

    /// Advances past the next delimiter and returns its start.
    fn skip_past_delimiter(&mut self, mut from: usize) -> Option<usize> {
        loop {
            let start = from + self.delimiter.find(&self.body[from..])?;
            from = start + self.delimiter.needle().len();
            if self.ends_delimiter(from) {
                return Some(start);
            }
        }
    }

    pub(super) fn part(&mut self) -> ParseResult<Option<Part>> {
        let Some(start) = self.next else {
            return Ok(None);
        };
        let end = self.skip_past_delimiter(start);
        let end = end.ok_or("the body ends before its last boundary")?;
        // A part without content may share the line break after its headers with the delimiter.
        let head = &self.body[start..(end + 2).min(start + MAX_HEAD)];
        let length = memmem::find(head, b"\r\n\r\n");
        let length = length.ok_or("the headers of a part do not end within 16 KiB")?;
        let mut part = Part {
            content: (start + length + 4).min(end)..end,
            ..Part::default()
        };
        for line in String::from_utf8_lossy(&head[..length]).split("\r\n") {
            let header = line.split_once(':');
            let (name, value) = header.ok_or("a header of a part has no colon")?;
            if name.trim().eq_ignore_ascii_case("content-disposition") {
                part.read_disposition(value)?;
            } else if name.trim().eq_ignore_ascii_case("content-type") {
                part.kind = Some(value.trim().to_owned());
            }
        }
        match part.name {
            Some(_) => Ok(Some(part)),
            None => Err("a part has no Content-Disposition with a name"),
        }
    }
}

impl Part {
    fn read_disposition(&mut self, value: &str) -> ParseResult<()> {
        let (kind, mut rest) = value.split_once(';').unwrap_or((value, ""));
        if !kind.trim().eq_ignore_ascii_case("form-data") {
            return Err("the Content-Disposition of a part is not form-data");
        }
        while let Some((before, after)) = rest.split_once('=') {
            let value;
            (value, rest) = match after.trim_start().strip_prefix('"') {
                Some(quoted) => split_at_quote(quoted).ok_or("a name has no closing quote")?,
                None => {
                    let (token, rest) = after.split_once(';').unwrap_or((after, ""));
                    (token.trim(), rest)
                }
            };
            let name = before.rsplit(';').next().unwrap_or_default();
            let field = match name.trim().to_ascii_lowercase().as_str() {
                "name" => &mut self.name,
                "filename" => &mut self.filename,
                "filename*" => {
                    self.encoded_filename = Some(value.to_owned());
                    continue;
                }
                _ => continue,
            };
            field.get_or_insert_with(|| unescaped(value));
        }
        Ok(())
    }
}

/// Splits at the closing quote. Some clients escape quotes as `\"`, so that sequence only ends the
/// value at the end of a parameter.
fn split_at_quote(text: &str) -> Option<(&str, &str)> {
    let mut quotes = text.match_indices('"');
    quotes.find_map(|(at, _)| {
        let value = &text[..at];
        let rest = text[at + 1..].trim_start();
        let closes = !value.ends_with('\\') || rest.is_empty() || rest.starts_with(';');
        closes.then_some((value, rest))
    })
}

fn unescaped(name: &str) -> String {
    let escapes = [("\\\"", "\""), ("%22", "\""), ("%0D", "\r"), ("%0A", "\n")];
    escapes.iter().fold(
        name.to_owned(),
        |name: String, (from, to): &(&str, &str)| name.replace(from, to),
    )
}
