//! Writes the code and its source map. swc's own writer counts columns in UTF-16. This one records
//! byte offsets, because the engine reports columns in bytes.

use swc_core::common::sync::Lrc;
use swc_core::common::{BytePos, SourceMap as Files, Span};
use swc_core::ecma::ast::Module;
use swc_core::ecma::codegen::text_writer::WriteJs;
use swc_core::ecma::codegen::{Config, Emitter};

use crate::SourceMap;
use crate::position::LineIndex;
use crate::span::BASE;

/// Generates the module's code and source map. Fails if swc cannot emit the syntax tree.
pub(crate) fn emit(module: &Module, lines: &LineIndex<'_>) -> std::io::Result<(String, SourceMap)> {
    let mut writer = CodeWriter {
        source_end: BASE + lines.text().len() as u32,
        ..CodeWriter::default()
    };
    Emitter {
        cfg: Config::default(),
        cm: Lrc::new(Files::default()),
        comments: None,
        wr: &mut writer,
    }
    .emit_module(module)?;
    let CodeWriter { code, mappings, .. } = writer;

    let mut line = 1;
    let mut line_start = 0;
    let mut scanned = 0;
    let map = SourceMap::build(mappings.into_iter().map(|(offset, source)| {
        // The mappings are in output order, so one pass over the code counts the lines.
        for (index, _) in code.as_bytes()[scanned..offset]
            .iter()
            .enumerate()
            .filter(|(_, b)| **b == b'\n')
        {
            line += 1;
            line_start = scanned + index + 1;
        }
        scanned = offset;
        (
            line,
            (offset - line_start) as u32 + 1,
            lines.position(source),
        )
    }));
    Ok((code, map))
}

#[derive(Default)]
struct CodeWriter {
    code: String,
    /// Source mappings, as pairs of output offset and source offset.
    mappings: Vec<(usize, u32)>,
    /// The last position of the source in swc's numbering.
    source_end: u32,
    indent: usize,
    is_mid_line: bool,
    /// A source position to record once the line's indentation has been written.
    pending_position: Option<BytePos>,
}

impl CodeWriter {
    /// Maps the current end of the output to a position in the source.
    fn add_mapping(&mut self, position: BytePos) {
        // Code that the compiler has added has positions outside the source.
        if (BASE..=self.source_end).contains(&position.0) {
            let mapping = (self.code.len(), position.0 - BASE);
            if self.mappings.last() != Some(&mapping) {
                self.mappings.push(mapping);
            }
        }
    }

    fn write(&mut self, span: Option<Span>, text: &str) -> std::io::Result<()> {
        if text.is_empty() {
            return Ok(());
        }
        if !self.is_mid_line {
            self.is_mid_line = true;
            for _ in 0..self.indent {
                self.code.push_str("  ");
            }
        }
        if let Some(position) = self.pending_position.take() {
            self.add_mapping(position);
        }
        if let Some(span) = span {
            self.add_mapping(span.lo);
        }
        self.code.push_str(text);
        if let Some(span) = span {
            self.add_mapping(span.hi);
        }
        Ok(())
    }
}

impl WriteJs for &mut CodeWriter {
    fn increase_indent(&mut self) -> std::io::Result<()> {
        self.indent += 1;
        Ok(())
    }
    fn decrease_indent(&mut self) -> std::io::Result<()> {
        self.indent = self.indent.saturating_sub(1);
        Ok(())
    }
    fn write_semi(&mut self, span: Option<Span>) -> std::io::Result<()> {
        self.write(span, ";")
    }
    fn write_space(&mut self) -> std::io::Result<()> {
        self.write(None, " ")
    }
    fn write_keyword(&mut self, span: Option<Span>, text: &'static str) -> std::io::Result<()> {
        self.write(span, text)
    }
    fn write_operator(&mut self, span: Option<Span>, text: &str) -> std::io::Result<()> {
        self.write(span, text)
    }
    fn write_param(&mut self, text: &str) -> std::io::Result<()> {
        self.write(None, text)
    }
    fn write_property(&mut self, text: &str) -> std::io::Result<()> {
        self.write(None, text)
    }
    fn write_line(&mut self) -> std::io::Result<()> {
        if self.is_mid_line {
            self.code.push('\n');
            self.is_mid_line = false;
        }
        Ok(())
    }
    fn write_lit(&mut self, span: Span, text: &str) -> std::io::Result<()> {
        self.write(Some(span), text)
    }
    fn write_comment(&mut self, text: &str) -> std::io::Result<()> {
        self.write(None, text)
    }
    fn write_str_lit(&mut self, span: Span, text: &str) -> std::io::Result<()> {
        self.write(Some(span), text)
    }
    fn write_str(&mut self, text: &str) -> std::io::Result<()> {
        self.write(None, text)
    }
    fn write_symbol(&mut self, span: Span, text: &str) -> std::io::Result<()> {
        self.write(Some(span), text)
    }
    fn write_punct(
        &mut self,
        span: Option<Span>,
        text: &'static str,
        _commit_pending_semi: bool,
    ) -> std::io::Result<()> {
        self.write(span, text)
    }
    fn care_about_srcmap(&self) -> bool {
        true
    }
    fn add_srcmap(&mut self, position: BytePos) -> std::io::Result<()> {
        if self.is_mid_line {
            self.add_mapping(position);
        } else {
            self.pending_position = Some(position);
        }
        Ok(())
    }
    fn commit_pending_semi(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
