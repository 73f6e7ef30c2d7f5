//! Renders text tables sized to their content and the terminal, and formats cell values.

use std::io::IsTerminal;

use serde_json::Value;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::output::{Colors, sanitize};

/// Number of spaces between two columns.
const GAP: usize = 2;

/// Minimum width of a column on a narrow terminal.
const MIN_WIDTH: usize = 8;

/// A text table builder.
pub(super) struct Table {
    head: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub(super) fn new(head: Vec<&str>) -> Self {
        Self {
            head: head.into_iter().map(str::to_owned).collect(),
            rows: Vec::new(),
        }
    }

    /// Adds a row with one cell per column.
    pub(super) fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells.iter().map(|c| sanitize(c)).collect());
    }

    /// Renders the table, limited to the terminal's width if stdout is a terminal.
    pub(super) fn text(&self) -> String {
        self.render(terminal_width(), Colors::for_stdout())
    }

    fn render(&self, limit: usize, colors: Colors) -> String {
        // Omits columns that are empty in all rows.
        let cell = |row: &[String], at: usize| row.get(at).cloned().unwrap_or_default();
        let is_used = |at: &usize| self.rows.iter().any(|row| !cell(row, *at).is_empty());
        let visible_columns: Vec<usize> = (0..self.head.len()).filter(is_used).collect();
        let mut widths: Vec<usize> = visible_columns
            .iter()
            .map(|at| {
                let cells = self.rows.iter().map(|row| cell(row, *at).width());
                cells.max().unwrap_or(0).max(self.head[*at].width())
            })
            .collect();
        while widths.iter().sum::<usize>() + GAP * widths.len().saturating_sub(1) > limit {
            match widths.iter_mut().max() {
                Some(widest) if *widest > MIN_WIDTH => *widest -= 1,
                _ => break,
            }
        }
        let line = |cells: Vec<String>| {
            let mut text = String::new();
            for (cell, width) in cells.iter().zip(&widths) {
                let cell = truncate(cell, *width);
                text += &cell;
                text += &" ".repeat(width + GAP - cell.width());
            }
            text.truncate(text.trim_end().len());
            text
        };
        let head = visible_columns
            .iter()
            .map(|at| self.head[*at].to_uppercase())
            .collect();
        let mut text = colors.bold(&line(head)) + "\n";
        for row in &self.rows {
            text += &line(visible_columns.iter().map(|at| cell(row, *at)).collect());
            text.push('\n');
        }
        text
    }
}

/// Renders a table with one row per item, or an empty string if there are no items.
pub(super) fn listing<T>(head: &[&str], items: &[T], cells: impl Fn(&T) -> Vec<String>) -> String {
    if items.is_empty() {
        return String::new();
    }
    let mut table = Table::new(head.to_vec());
    items.iter().for_each(|item| table.row(cells(item)));
    table.text()
}

/// Returns an array's items, or an empty slice for any other value.
pub(super) fn array_items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A line `label: value` for each value that is not empty.
pub(super) fn labelled(values: &[(&str, String)]) -> String {
    let set = values.iter().filter(|(_, value)| !value.is_empty());
    set.map(|(label, value)| format!("{label}: {}\n", sanitize(value)))
        .collect()
}

/// Returns the terminal's width, or `usize::MAX` if stdout is not a terminal.
fn terminal_width() -> usize {
    let stdout = std::io::stdout();
    match terminal_size::terminal_size_of(&stdout) {
        Some((width, _)) if stdout.is_terminal() => usize::from(width.0).max(40),
        _ => usize::MAX,
    }
}

/// Truncates a string to `width` columns, ending it with `…`.
pub(super) fn truncate(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let mut left = width.saturating_sub(1);
    let mut out = String::new();
    for c in text.chars() {
        let char_width = c.width().unwrap_or(0);
        if char_width > left {
            break;
        }
        left -= char_width;
        out.push(c);
    }
    out.push('…');
    out
}

/// Formats a value for a cell: strings unchanged, lists with commas, maps as JSON.
pub(super) fn cell_text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items
            .iter()
            .map(|i| short_label(i).unwrap_or_else(|| cell_text(i)))
            .collect::<Vec<_>>()
            .join(", "),
        Value::Object(map) if map.is_empty() => String::new(),
        other => other.to_string(),
    }
}

/// The short form of a map in a list: the name of a plugin, the URL of an endpoint, or the only key
/// of a credential.
fn short_label(value: &Value) -> Option<String> {
    let map = value.as_object()?;
    let name = ["name", "url"].iter().find_map(|k| map.get(*k)?.as_str());
    if map.get("backup") == Some(&Value::Bool(true)) {
        return Some(format!("{} (backup)", name?));
    }
    let only_key = if map.len() == 1 {
        map.keys().next()
    } else {
        None
    };
    name.map(str::to_owned).or_else(|| only_key.cloned())
}

pub(super) fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / 1_048_576.0)
}

/// Formats a latency with at least two significant digits.
pub(super) fn milliseconds(ms: f64) -> String {
    match ms {
        ..0.1 => format!("{ms:.3} ms"),
        ..1.0 => format!("{ms:.2} ms"),
        _ => format!("{ms:.1} ms"),
    }
}

/// Formats a value that may be missing.
pub(super) fn optional(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}

/// Like [`time()`], for a time that may be missing.
pub(super) fn optional_time(text: Option<&str>) -> String {
    text.map(time).unwrap_or_default()
}

/// Formats a time: `2026-01-31 12:00:00Z`.
pub(super) fn time(text: &str) -> String {
    match (text.get(..10), text.get(11..19)) {
        (Some(day), Some(time)) if text.ends_with('Z') => format!("{day} {time}Z"),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn table() -> Table {
        let mut table = Table::new(vec!["name", "empty", "paths"]);
        table.row(vec!["a".into(), String::new(), "/x, /y".into()]);
        table.row(vec![
            "日本".into(),
            String::new(),
            "/a/very/long/path/indeed".into(),
        ]);
        table
    }

    #[test]
    fn aligns_columns_and_omits_empty_ones() {
        let text = table().render(usize::MAX, Colors::NONE);
        assert_eq!(
            text,
            "NAME  PATHS\na     /x, /y\n日本  /a/very/long/path/indeed\n"
        );
    }

    #[test]
    fn narrow_terminals_truncate_the_widest_column() {
        let text = table().render(20, Colors::NONE);
        assert_eq!(text, "NAME  PATHS\na     /x, /y\n日本  /a/very/long/…\n");
    }

    #[test]
    fn formats_values_for_cells() {
        let value = json!(["a", {"url": "http://x", "weight": 2}, {"name": "cors", "config": {}}, {"key": {"h": 1}}]);
        assert_eq!(cell_text(&value), "a, http://x, cors, key");
        assert_eq!(cell_text(&json!({"n": 1})), "{\"n\":1}");
        assert_eq!(time("2026-01-31T12:00:00.123Z"), "2026-01-31 12:00:00Z");
    }
}
