//! Reads the `OTEL_*` environment variables according to the
//! [specification](https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/).
//! An empty variable is treated as unset, and an unknown choice or invalid number is ignored with a
//! warning.

use dgate_core::internal::timeline::Sampling;
use dgate_model::config::{ConfigError, Diagnostic, Environment, Problem, Signal, Span};
use percent_encoding::percent_decode_str;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

/// Reads environment variables and collects warnings about invalid values.
pub(super) struct Variables<'a> {
    env: &'a Environment,
    warnings: RefCell<BTreeSet<String>>,
}

/// A variable that is set.
pub(super) struct Variable<'a> {
    name: String,
    pub(super) value: &'a str,
}

impl Variable<'_> {
    /// Builds the error for an invalid value that cannot be ignored, because data would be lost or
    /// misdirected.
    pub(super) fn invalid(&self, detail: impl Into<String>) -> ConfigError {
        let problem = Problem {
            diagnostic: Diagnostic::new("/telemetry", Span::NONE, detail),
            variable: Some(self.name.clone()),
            file: None,
        };
        ConfigError::from_problems(None, vec![problem])
    }

    /// Parses and percent-decodes a `key=value,key=value` list.
    pub(super) fn pairs(&self) -> Option<Vec<(String, String)>> {
        let decoded = |text: &str| {
            let text = percent_decode_str(text.trim()).decode_utf8();
            Some(text.ok()?.into_owned())
        };
        let items = self.value.split(',').filter(|item| !item.trim().is_empty());
        let pair = |item: &str| {
            let (key, value) = item.split_once('=')?;
            if key.trim().is_empty() {
                return None;
            }
            Some((decoded(key)?, decoded(value)?))
        };
        items.map(pair).collect()
    }
}

impl<'a> Variables<'a> {
    pub(super) fn new(env: &'a Environment) -> Self {
        Self {
            env,
            warnings: RefCell::default(),
        }
    }

    pub(super) fn warn(&self, warning: String) {
        self.warnings.borrow_mut().insert(warning);
    }

    pub(super) fn into_warnings(self) -> BTreeSet<String> {
        self.warnings.into_inner()
    }

    pub(super) fn ignore(&self, variable: &Variable<'_>, expected: &str) {
        let name = &variable.name;
        self.warn(format!(
            "the environment variable `{name}` is ignored: expected {expected}"
        ));
    }

    /// Looks up a variable by its name without the `OTEL_` prefix.
    pub(super) fn get(&self, name: &str) -> Option<Variable<'a>> {
        let name = format!("OTEL_{name}").to_ascii_uppercase();
        let value = self.env.get(&name)?.trim();
        if value.is_empty() {
            return None;
        }
        Some(Variable { name, value })
    }

    /// Looks up a signal-specific exporter option.
    pub(super) fn signal_option(&self, signal: Signal, option: &str) -> Option<Variable<'a>> {
        self.get(&format!("EXPORTER_OTLP_{}_{option}", signal.name()))
    }

    /// Looks up a signal-specific exporter option, falling back to the general one.
    pub(super) fn option(&self, signal: Signal, option: &str) -> Option<Variable<'a>> {
        let general_option = || self.get(&format!("EXPORTER_OTLP_{option}"));
        self.signal_option(signal, option).or_else(general_option)
    }

    pub(super) fn choice<T: Copy>(
        &self,
        variable: Option<Variable<'_>>,
        choices: &[(&str, T)],
    ) -> Option<T> {
        let variable = variable?;
        let found = choices
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(variable.value));
        if found.is_none() {
            let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
            self.ignore(&variable, &format!("`{}`", names.join("` or `")));
        }
        found.map(|(_, value)| *value)
    }

    pub(super) fn is_true(&self, variable: Option<Variable<'_>>) -> bool {
        self.choice(variable, &[("true", true), ("false", false)]) == Some(true)
    }

    pub(super) fn millis(&self, variable: Option<Variable<'_>>) -> Option<Duration> {
        let variable = variable?;
        let millis = variable.value.parse::<u32>().ok().filter(|n| *n > 0);
        if millis.is_none() {
            self.ignore(&variable, "a number of milliseconds above 0");
        }
        millis.map(|millis| Duration::from_millis(millis.into()))
    }

    /// Whether the signal is enabled by its exporter variable, such as `OTEL_TRACES_EXPORTER`.
    pub(super) fn allows(&self, signal: Signal) -> bool {
        let Some(Variable { name, value }) = self.get(&format!("{}_EXPORTER", signal.name()))
        else {
            return true;
        };
        let has = |word| {
            value
                .split(',')
                .any(|item| item.trim().eq_ignore_ascii_case(word))
        };
        if !has("otlp") && !has("none") {
            let signal = signal.name();
            self.warn(format!(
                "{signal} are not exported: the environment variable `{name}` does not contain `otlp`"
            ));
        }
        has("otlp")
    }

    /// The sampler in `OTEL_TRACES_SAMPLER`.
    pub(super) fn sampling(&self) -> Option<Sampling> {
        // Each entry is (name, (parent-based, fixed ratio)). Without a fixed ratio,
        // `OTEL_TRACES_SAMPLER_ARG` applies.
        let samplers = [
            ("always_on", (false, Some(1.0))),
            ("always_off", (false, Some(0.0))),
            ("traceidratio", (false, None)),
            ("parentbased_always_on", (true, Some(1.0))),
            ("parentbased_always_off", (true, Some(0.0))),
            ("parentbased_traceidratio", (true, None)),
        ];
        let (parent_based, ratio) = self.choice(self.get("TRACES_SAMPLER"), &samplers)?;
        let argument = || {
            let variable = self.get("TRACES_SAMPLER_ARG")?;
            let ratio = variable
                .value
                .parse::<f64>()
                .ok()
                .filter(|n| (0.0..=1.0).contains(n));
            if ratio.is_none() {
                self.ignore(&variable, "a number from 0 to 1");
            }
            ratio
        };
        Some(Sampling {
            ratio: ratio.or_else(argument).unwrap_or(1.0),
            parent_based,
        })
    }
}
