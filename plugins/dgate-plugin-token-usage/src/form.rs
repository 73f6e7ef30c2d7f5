//! Incrementally scans a multipart request, such as an image edit or transcription, for the model
//! name and prompt size.

use http::HeaderMap;
use http::header::CONTENT_TYPE;

/// Only this much of a line is kept. It is enough for a boundary, the start of a header and the
/// name of a model.
const MAX_LINE_BYTES: usize = 200;

#[derive(Clone, Copy, Default, PartialEq)]
enum Field {
    Model,
    Prompt,
    #[default]
    Other,
}

#[derive(Default)]
pub(crate) struct FormScanner {
    pub(crate) model: Option<String>,
    /// The size of the model's name and of the prompt.
    pub(crate) text_bytes: u64,
    /// The boundary delimiter that separates the parts.
    delimiter: Vec<u8>,
    field: Field,
    is_in_head: bool,
    /// The current line, truncated to `MAX_LINE_BYTES`.
    line: Vec<u8>,
    line_size: usize,
}

impl FormScanner {
    /// `None` unless the request is a form.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let media_type = headers.get(CONTENT_TYPE)?.to_str().ok()?;
        if !media_type.to_ascii_lowercase().starts_with("multipart/") {
            return None;
        }
        let boundary = parameter(media_type, "boundary")?;
        Some(Self {
            delimiter: format!("--{boundary}").into_bytes(),
            ..Self::default()
        })
    }

    pub(crate) fn feed(&mut self, mut input: &[u8]) {
        while let Some(end) = memchr::memchr(b'\n', input) {
            self.add_to_line(&input[..end]);
            self.end_line();
            input = &input[end + 1..];
        }
        self.add_to_line(input);
    }

    fn add_to_line(&mut self, part: &[u8]) {
        let room = MAX_LINE_BYTES - self.line.len();
        self.line.extend_from_slice(&part[..part.len().min(room)]);
        self.line_size += part.len();
    }

    fn end_line(&mut self) {
        let line = self.line.trim_ascii_end();
        if line.starts_with(&self.delimiter) {
            self.is_in_head = true;
            self.field = Field::Other;
        } else if self.is_in_head {
            self.is_in_head = !line.is_empty();
            match parameter(&String::from_utf8_lossy(line), "name") {
                Some("model") => self.field = Field::Model,
                Some("prompt") => self.field = Field::Prompt,
                _ => {}
            }
        } else if self.field != Field::Other {
            self.text_bytes += self.line_size as u64;
            if self.field == Field::Model && !line.is_empty() {
                self.model = Some(String::from_utf8_lossy(line).into_owned());
            }
        }
        self.line.clear();
        self.line_size = 0;
    }
}

/// The value of a parameter in a header, without its quotes.
fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut parameters = header
        .split(';')
        .filter_map(|item| item.trim().split_once('='));
    let (_, value) = parameters.find(|(key, _)| key.eq_ignore_ascii_case(name))?;
    Some(value.trim_matches('"'))
}
