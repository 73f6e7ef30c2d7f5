//! Converts JSONC to JSON. Comments and trailing commas are replaced with spaces, so that parse
//! errors keep their original positions.

use jsonc_parser::tokens::Token;
use jsonc_parser::{Scanner, ScannerOptions};

/// Blanks out comments and trailing commas. From the first invalid token on, the text is left for
/// the JSON parser to reject.
pub(crate) fn to_json(text: &str) -> String {
    let mut json = String::with_capacity(text.len());
    let mut copied = 0;
    // The index of the last token, if it is a comma.
    let mut open_comma = None;
    let mut scanner = Scanner::new(text, &ScannerOptions::default());
    while let Ok(Some(token)) = scanner.scan() {
        // The token with the whitespace before it.
        let source = &text[copied..scanner.token_end()];
        copied = scanner.token_end();
        if matches!(token, Token::CommentLine(_) | Token::CommentBlock(_)) {
            json += &source.replace(|c| c != '\r' && c != '\n', " ");
            continue;
        }
        if let (Token::CloseBrace | Token::CloseBracket, Some(at)) = (&token, open_comma) {
            json.replace_range(at..=at, " ");
        }
        json += source;
        open_comma = (token == Token::Comma).then_some(json.len() - 1);
    }
    json + &text[copied..]
}

#[cfg(test)]
mod tests {
    use super::to_json;

    #[test]
    fn only_comments_and_trailing_commas_become_spaces() {
        for (jsonc, json) in [
            ("[1, /* é\n */ ]", "[1      \n    ]"),
            (
                r#"{"a//": "\\", "b": "/*,}\"",} // c"#,
                r#"{"a//": "\\", "b": "/*,}\"" }     "#,
            ),
            ("// a\r[1]", "    \r[1]"),
            ("[1,,]", "[1, ]"),
            ("/*/ \"é", "/*/ \"é"),
        ] {
            assert_eq!(to_json(jsonc), json);
        }
    }

    #[test]
    fn any_text_keeps_its_lines_and_columns() {
        let mut random = fastrand::Rng::with_seed(7);
        let parts = ["/", "*", "\"", "\\", ",", "]", "\n", " ", "é"];
        for _ in 0..2000 {
            let text: String = (0..12)
                .map(|_| parts[random.usize(..parts.len())])
                .collect();
            let widths = |text: &str| {
                text.split('\n')
                    .map(|line| line.chars().count())
                    .collect::<Vec<_>>()
            };
            assert_eq!(widths(&to_json(&text)), widths(&text), "{text:?}");
        }
    }
}
