//! Parses JSON to a [`Node`] tree. serde_json checks the syntax first, so the walk that finds the
//! positions can only fail for duplicate keys and excessive depth.
//!
//! JSON is not parsed as YAML, although YAML 1.2 is officially a superset, because the YAML parser
//! rejects surrogate pairs and keys with more than 1024 characters.

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::diagnostic::{Diagnostic, Lines, Span, join};
use super::tree::{Key, MAX_DEPTH, Node, Sink, Value, duplicate, is_streamed, too_deep};

/// Parses JSON. See [`super::parse`].
pub(crate) fn parse(text: &str) -> Result<Node, Vec<Diagnostic>> {
    parse_into(text, None)
}

/// Like [`parse`]. The items of `documents` go to `sink`, if there is one.
pub(super) fn parse_into(text: &str, sink: Option<Sink<'_>>) -> Result<Node, Vec<Diagnostic>> {
    let lines = Lines::new(text);
    if let Err(error) = check(text) {
        return Err(vec![syntax_error(&error, &lines)]);
    }
    let mut builder = TreeBuilder {
        text,
        offset: 0,
        lines,
        sink,
        errors: Vec::new(),
    };
    match builder.value("", 1) {
        Ok(node) if builder.errors.is_empty() => Ok(node),
        Ok(_) => Err(builder.errors),
        Err(fatal) => {
            builder.errors.push(fatal);
            Err(builder.errors)
        }
    }
}

/// Checks the syntax.
pub(super) fn check(text: &str) -> serde_json::Result<()> {
    serde_json::from_str(text).map(|Discarded| ())
}

/// Validates and discards any value. `IgnoredAny` would accept invalid escapes and out-of-range
/// numbers.
struct Discarded;

impl<'de> Deserialize<'de> for Discarded {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_any(Self)
    }
}

impl<'de> Visitor<'de> for Discarded {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("any value")
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self, A::Error> {
        while entries.next_entry::<Self, Self>()?.is_some() {}
        Ok(self)
    }
}

/// Converts a serde_json error to a diagnostic.
fn syntax_error(error: &serde_json::Error, lines: &Lines<'_>) -> Diagnostic {
    let span = lines.span(lines.offset(error.line(), error.column().max(1)));
    // Removes the "at line 1 column 2" that serde_json appends.
    let text = error.to_string();
    let text = text.split(" at line ").next().unwrap_or(&text);
    Diagnostic::new("", span, format!("invalid JSON: {text}"))
}

/// Walks over text that is known to be valid JSON.
struct TreeBuilder<'a, 's> {
    text: &'a str,
    offset: usize,
    lines: Lines<'a>,
    sink: Option<Sink<'s>>,
    errors: Vec<Diagnostic>,
}

impl TreeBuilder<'_, '_> {
    /// The next byte that is not white space, without consuming it. The text is valid JSON, so
    /// there always is one where a token is expected.
    fn peek(&mut self) -> u8 {
        let bytes = self.text.as_bytes();
        while bytes.get(self.offset).is_some_and(u8::is_ascii_whitespace) {
            self.offset += 1;
        }
        bytes.get(self.offset).copied().unwrap_or_default()
    }

    fn span(&mut self) -> Span {
        self.peek();
        self.lines.span(self.offset)
    }

    /// Consumes the next byte if it equals `byte`.
    fn consume(&mut self, byte: u8) -> bool {
        let is_next = self.peek() == byte;
        self.offset += usize::from(is_next);
        is_next
    }

    fn value(&mut self, pointer: &str, depth: usize) -> Result<Node, Diagnostic> {
        let span = self.span();
        if depth > MAX_DEPTH {
            return Err(too_deep(span));
        }
        let value = match self.peek() {
            b'{' => self.map(pointer, depth)?,
            b'[' => self.list(pointer, depth)?,
            b'"' => Value::String(self.string()?),
            _ => self.literal(pointer, span)?,
        };
        Ok(Node { span, value })
    }

    fn map(&mut self, pointer: &str, depth: usize) -> Result<Value, Diagnostic> {
        self.consume(b'{');
        let mut entries: Vec<(Key, Node)> = Vec::new();
        let mut seen = std::collections::HashMap::new();
        while !self.consume(b'}') {
            let span = self.span();
            let key = Key {
                text: self.string()?,
                span,
            };
            self.consume(b':');
            let node = self.value(&join(pointer, &key.text), depth + 1)?;
            self.consume(b',');
            match seen.get(&key.text) {
                Some(first) => self.errors.push(duplicate(pointer, &key, *first)),
                None => {
                    seen.insert(key.text.clone(), span);
                    entries.push((key, node));
                }
            }
        }
        entries.shrink_to_fit();
        Ok(Value::Map(entries))
    }

    fn list(&mut self, pointer: &str, depth: usize) -> Result<Value, Diagnostic> {
        self.consume(b'[');
        let mut items = Vec::new();
        while !self.consume(b']') {
            let item = self.value(&join(pointer, &items.len().to_string()), depth + 1)?;
            match &mut self.sink {
                Some(sink) if is_streamed(pointer) => sink(item),
                _ => items.push(item),
            }
            self.consume(b',');
        }
        items.shrink_to_fit();
        Ok(Value::List(items))
    }

    fn string(&mut self) -> Result<String, Diagnostic> {
        self.peek();
        let start = self.offset;
        let mut escaped = true; // the opening quote does not end the string
        for byte in &self.text.as_bytes()[start..] {
            self.offset += 1;
            match byte {
                b'"' if !escaped => break,
                b'\\' => escaped = !escaped,
                _ => escaped = false,
            }
        }
        self.token(start)
    }

    fn literal(&mut self, pointer: &str, span: Span) -> Result<Value, Diagnostic> {
        let start = self.offset;
        let rest = &self.text[start..];
        let end = rest.find(|c: char| c.is_ascii_whitespace() || ",]}".contains(c));
        self.offset += end.unwrap_or(rest.len());
        Ok(match &self.text[start..self.offset] {
            "null" => Value::Null,
            "true" => Value::Bool(true),
            "false" => Value::Bool(false),
            text => {
                let number = Value::from_number(&self.token::<serde_json::Number>(start)?);
                number.check_integer_range(text).unwrap_or_else(|detail| {
                    self.errors.push(Diagnostic::new(pointer, span, detail));
                    Value::Null
                })
            }
        })
    }

    fn token<T: serde::de::DeserializeOwned>(&self, start: usize) -> Result<T, Diagnostic> {
        serde_json::from_str(&self.text[start..self.offset])
            .map_err(|error| Diagnostic::new("", self.lines.span(start), error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_all_json_values() {
        let text = r#" { "a" : [ 1, -2.5e3, 18446744073709551615, true, null, "\ud83d\ude00\"\\" ],
            "b": {}, "é": "x", "c": [] } "#;
        let value: serde_json::Value = serde_json::from_str(text).unwrap();
        assert_eq!(parse(text).unwrap().to_json(), value);
        assert_eq!(parse("7").unwrap().to_json(), json!(7));
        assert_eq!(parse("-0").unwrap().to_json(), json!(-0.0));
        assert_eq!(parse("1e30").unwrap().to_json(), json!(1e30));
        assert_eq!(parse(r#""""#).unwrap().to_json(), json!(""));
    }

    #[test]
    fn records_positions() {
        let tree = parse("{\n  \"é\": {\"b\":\t[1,\n 22]}\n}").unwrap();
        for (pointer, span) in [
            ("", Span::new(1, 1)),
            ("/é", Span::new(2, 8)),
            ("/é/b", Span::new(2, 14)),
            ("/é/b/1", Span::new(3, 2)),
        ] {
            assert_eq!(tree.at(pointer).unwrap().span, span, "{pointer}");
        }
        assert_eq!(tree.entry("é").unwrap().0.span, Span::new(2, 3));
    }

    #[test]
    fn errors_have_positions() {
        let deep = "[".repeat(65) + &"]".repeat(65);
        for (text, place, part) in [
            ("{\n  \"a\": 1,\n  }", (3, 3), "trailing comma"),
            ("{\"a\": tru}", (1, 10), "expected ident"),
            ("", (1, 1), "EOF"),
            ("{} x", (1, 4), "trailing characters"),
            (
                "{\"a\": 1,\n \"b\": 1, \"a\": 2}",
                (2, 10),
                "duplicate key `a`, first given at 1:2",
            ),
            ("[1e999]", (1, 6), "out of range"),
            ("[1,\n 18446744073709551616]", (2, 2), "beyond 64 bits"),
            ("-9223372036854775809", (1, 1), "beyond 64 bits"),
            ("[\n \"\\ud800\"]", (2, 9), "hex escape"),
            (deep.as_str(), (1, 65), "nested deeper than 64"),
        ] {
            let errors = parse(text).expect_err(text);
            assert_eq!(
                errors[0].span,
                Some(Span::new(place.0, place.1)),
                "{text} {errors:?}"
            );
            assert!(errors[0].detail.contains(part), "{text} {errors:?}");
        }
        assert!(parse(&"[".repeat(100_000)).is_err());
        let long = "[".repeat(100_000) + &"]".repeat(100_000);
        assert!(parse(&long).is_err());
    }
}
