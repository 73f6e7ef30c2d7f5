//! The settings in which the users of a schema check differ.

use crate::Options;
use crate::node::Nodes;
use jsonschema::PatternCache;
use std::fmt;
use std::sync::Arc;

type FormatCheck = Arc<dyn Fn(&str) -> bool + Send + Sync>;

/// The settings of a [`CompiledSchema`](crate::CompiledSchema).
#[derive(Clone, Default)]
pub struct SchemaOptions {
    pub(crate) checks_formats: bool,
    pub(crate) quotes_values: bool,
    custom_formats: Vec<(String, FormatCheck)>,
    /// Lets the validators of single keywords share their regular expressions with the validator
    /// of the whole schema.
    patterns: PatternCache,
}

impl SchemaOptions {
    /// Enforces `format`. By default, only drafts 4, 6 and 7 do so.
    #[must_use]
    pub fn check_formats(mut self) -> Self {
        self.checks_formats = true;
        self
    }

    /// Defines a `format` for strings.
    #[must_use]
    pub fn with_format(
        mut self,
        name: impl Into<String>,
        is_valid: impl Fn(&str) -> bool + Send + Sync + 'static,
    ) -> Self {
        self.custom_formats.push((name.into(), Arc::new(is_valid)));
        self
    }

    /// Lets messages quote short strings and numbers. By default, they contain no values, so they
    /// can be logged.
    #[must_use]
    pub fn quote_values(mut self) -> Self {
        self.quotes_values = true;
        self
    }

    pub(crate) fn for_library(&self) -> Options<Nodes> {
        let mut options = jsonschema::options_for().with_pattern_cache(self.patterns.clone());
        for (name, is_valid) in self.custom_formats.iter().cloned() {
            options = options.with_format(name, move |text: &str| is_valid(text));
        }
        options
    }
}

impl fmt::Debug for SchemaOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SchemaOptions")
            .field("checks_formats", &self.checks_formats)
            .field("quotes_values", &self.quotes_values)
            .finish_non_exhaustive()
    }
}
