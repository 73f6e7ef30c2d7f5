//! The JUnit XML report of `dgate module test`, with the same elements as Vitest's: one suite per
//! file, and one case per test.

use super::results::{CaseResult, FileResult, Outcome, Totals};
use dgate_core::placeholder::escape_html;
use time::format_description::well_known::Rfc3339;

pub(super) fn report(files: &[FileResult]) -> String {
    let mut xml = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n".to_owned();
    let totals = counts(&Totals::new(files));
    xml += &format!("<testsuites name=\"dgate module test\" {totals}>\n");
    for file in files.iter().filter(|file| !file.cases.is_empty()) {
        let name = attribute(&file.path.to_string_lossy());
        let timestamp = file.started_at.format(&Rfc3339).unwrap_or_default();
        let totals = Totals::new(std::slice::from_ref(file));
        let skipped = totals.skipped + totals.todo;
        xml += &format!(
            "  <testsuite name=\"{name}\" timestamp=\"{timestamp}\" skipped=\"{skipped}\" {}>\n",
            counts(&totals)
        );
        for case in &file.cases {
            xml += &test_case(&name, case);
        }
        xml += "  </testsuite>\n";
    }
    xml + "</testsuites>\n"
}

fn counts(totals: &Totals) -> String {
    format!(
        "tests=\"{}\" failures=\"{}\" errors=\"0\" time=\"{:.3}\"",
        totals.count(),
        totals.failed + totals.invalid,
        totals.time.as_secs_f64()
    )
}

/// `file` is already escaped.
fn test_case(file: &str, case: &CaseResult) -> String {
    let name = if case.names.is_empty() {
        file.to_owned()
    } else {
        attribute(&case.names.join(" > "))
    };
    let time = case.time.as_secs_f64();
    let mut xml =
        format!("    <testcase classname=\"{file}\" name=\"{name}\" time=\"{time:.3}\">\n");
    match &case.outcome {
        Outcome::Passed => {}
        Outcome::Skipped | Outcome::Todo => xml += "      <skipped/>\n",
        Outcome::Invalid(errors) => xml += &failure("SyntaxError", "it does not compile", errors),
        Outcome::Failed { message, excerpt } => {
            let first_line = message.lines().next().unwrap_or_default();
            let (kind, summary) = first_line.split_once(": ").unwrap_or(("Error", first_line));
            let details = format!("{message}\n{}", excerpt.as_deref().unwrap_or_default());
            xml += &failure(kind, summary, &details);
        }
    }
    if !case.log.is_empty() {
        let log = escape(&case.log.join("\n"));
        xml += &format!("      <system-out>{log}</system-out>\n");
    }
    xml + "    </testcase>\n"
}

fn failure(kind: &str, summary: &str, details: &str) -> String {
    format!(
        "      <failure message=\"{}\" type=\"{}\">{}</failure>\n",
        attribute(summary),
        attribute(kind),
        escape(details)
    )
}

/// Parsers would replace a literal line break in an attribute with a space.
fn attribute(text: &str) -> String {
    escape(text).replace('\n', "&#10;")
}

fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in escape_html(text).chars() {
        match character {
            '\t' | '\n' => escaped.push(character),
            // XML 1.0 cannot contain most of these, even as references.
            '\0'..' ' | '\u{fffe}' | '\u{ffff}' => escaped.extend(character.escape_default()),
            _ => escaped.push(character),
        }
    }
    escaped
}
