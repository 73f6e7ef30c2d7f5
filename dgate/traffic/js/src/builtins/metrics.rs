//! Native functions for `dgate/metrics`. They validate names, labels and buckets;
//! `engine/custom_metrics.rs` stores the values.

use crate::engine::custom_metrics::{CustomSeries, Measurement, MeasurementSource, MetricKind};
use crate::engine::text::Text;
use crate::engine::vm::vm;
use dgate_core::internal::ExchangeInternals;
use dgate_core::internal::metrics::MAX_BOUNDS;
use dgate_core::metrics::BUCKETS;
use rquickjs::convert::List;
use rquickjs::function::Func;
use rquickjs::{Ctx, Exception, Object, Result};
use std::collections::BTreeMap;

const MAX_NAME_BYTES: usize = 64;
const MAX_LABELS: usize = 10;
/// Longer label values are truncated instead of rejected, because they may come from a client and
/// must not fail the request.
const MAX_VALUE_BYTES: usize = 128;

/// The gateway and Prometheus set these labels.
const RESERVED_LABELS: [&str; 4] = ["namespace", "module", "job", "instance"];

type LabelPairs = Vec<List<(Text, Text)>>;

pub(super) fn install<'js>(_: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    native.set("count", Func::from(count))?;
    native.set("setGauge", Func::from(set_gauge))?;
    native.set("adjustGauge", Func::from(adjust_gauge))?;
    native.set("observe", Func::from(observe))
}

fn count(ctx: Ctx<'_>, name: Text, by: f64, labels: LabelPairs) -> Result<()> {
    record(&ctx, "count", name, labels, Measurement::Count(by as u64))
}

fn set_gauge(ctx: Ctx<'_>, name: Text, value: f64, labels: LabelPairs) -> Result<()> {
    record(&ctx, "setGauge", name, labels, Measurement::SetGauge(value))
}

fn adjust_gauge(ctx: Ctx<'_>, name: Text, by: f64, labels: LabelPairs) -> Result<()> {
    let measurement = Measurement::AdjustGauge(by);
    record(&ctx, "adjustGauge", name, labels, measurement)
}

fn observe(
    ctx: Ctx<'_>,
    name: Text,
    value: f64,
    labels: LabelPairs,
    buckets: Option<Vec<f64>>,
) -> Result<()> {
    let bounds = buckets.as_deref().unwrap_or(BUCKETS.as_slice());
    let is_valid = bounds.len() <= MAX_BOUNDS
        && bounds.first().is_some_and(|first| *first >= 0.0)
        && bounds.is_sorted_by(|lower, upper| lower < upper);
    if !is_valid {
        let problem = format!(
            "observe: the buckets must be 1 to {MAX_BOUNDS} different numbers of 0 or more, in ascending order"
        );
        return Err(Exception::throw_type(&ctx, &problem));
    }
    let measurement = Measurement::Observe { value, bounds };
    record(&ctx, "observe", name, labels, measurement)
}

fn record(
    ctx: &Ctx<'_>,
    function: &str,
    Text(name): Text,
    label_pairs: LabelPairs,
    measurement: Measurement<'_>,
) -> Result<()> {
    let vm = vm(ctx)?;
    let call = vm.call(ctx, "dgate/metrics")?;
    let throw = |problem: String| Exception::throw_type(ctx, &format!("{function}: {problem}"));
    let kind = measurement.kind();
    check_name(&name).map_err(throw)?;
    if kind != MetricKind::Counter && name.ends_with("_total") {
        return Err(throw(format!(
            "`_total` is reserved for counters: rename `{name}`"
        )));
    }
    if label_pairs.len() > MAX_LABELS {
        return Err(throw(format!(
            "a metric can have at most {MAX_LABELS} labels"
        )));
    }
    let mut labels = BTreeMap::new();
    for List((Text(label), Text(value))) in label_pairs {
        check_label(&label, kind).map_err(throw)?;
        let value = vm.without_secrets(&value);
        // Prometheus treats an empty label as absent.
        if !value.is_empty() {
            let end = value.floor_char_boundary(MAX_VALUE_BYTES);
            labels.insert(label, value[..end].to_owned());
        }
    }
    let exchange = call.exchange();
    if exchange.is_shadow() {
        return Ok(());
    }
    let module = &call.module;
    let series = CustomSeries { kind, name, labels };
    let rollout = exchange.candidate_id();
    // A rollout candidate may be rolled back, so it must not replace the live version's buckets.
    let revision = if rollout.is_some() {
        0
    } else {
        module.revision
    };
    let source = MeasurementSource { revision, rollout };
    let recording = module.metrics.record_custom(&series, measurement, source);
    if let Some(warning) = &recording.warning {
        module.log(&exchange, "warn", &format!("{function}: {warning}"));
    }
    if !recording.is_dropped
        && let Some(host_environment) = &module.services.host_environment
    {
        host_environment.measure(&series, measurement);
    }
    Ok(())
}

fn check_name(name: &str) -> std::result::Result<(), String> {
    let is_identifier = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if is_identifier && name.len() <= MAX_NAME_BYTES {
        return Ok(());
    }
    Err(format!(
        "invalid name `{name:.MAX_NAME_BYTES$}`: start with a letter, and use up to {MAX_NAME_BYTES} letters, digits and `_`"
    ))
}

fn check_label(label: &str, kind: MetricKind) -> std::result::Result<(), String> {
    if RESERVED_LABELS.contains(&label) || (kind == MetricKind::Histogram && label == "le") {
        return Err(format!(
            "the label `{label}` is reserved: choose another name"
        ));
    }
    check_name(label)
}
