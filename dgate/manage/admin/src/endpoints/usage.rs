//! `GET /api/v1/usage`: reports each consumer's daily and monthly quota usage.
//!
//! Usage is stored in partitions by a hash of the consumer's name. A page reads only the partitions
//! that it needs, so the rows are sorted within a page, but not across pages.

use super::lists::namespaces;
use crate::blocking::run_blocking;
use crate::call::{ApiResult, Call, raw_page};
use crate::problem::ApiError;
use data_encoding::BASE64URL_NOPAD;
use dgate_api::WARNING_HEADER;
use dgate_api::messages::{UsageItem, UsageQuery, page_size};
use dgate_control::{Control, is_usage_incomplete, stored_usage};
use dgate_core::internal::quota::{
    CalendarPeriod, PARTITIONS, UsageRow, consumer_partition, stored_name, unix_seconds,
};
use dgate_core::quota::{AccountOwner, Period, UNLIMITED, UsageLabel};
use http::HeaderValue;
use serde::{Deserialize, Serialize};
use serde_json::{Number, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

const NO_QUORUM: &str =
    "this node has no quorum, so its totals may be too low: `dgate cluster status` shows the cause";

const UNSAVED: &str = "this node has usage that it has not saved yet, so the totals are too low: try again, and see `dgate status` if this lasts";

/// The position of a row in the list.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Position {
    partition: usize,
    period: String,
    label: Arc<UsageLabel>,
}

impl Position {
    fn from_cursor(cursor: &str) -> Option<Self> {
        serde_json::from_slice(&BASE64URL_NOPAD.decode(cursor.as_bytes()).ok()?).ok()
    }

    fn to_cursor(&self) -> String {
        BASE64URL_NOPAD.encode(json!(self).to_string().as_bytes())
    }
}

/// The sum of a consumer's rows, which come from storage, from Redis and from before resets.
#[derive(Default)]
struct Total {
    used: f64,
    limit: f64,
    plan: Option<Arc<str>>,
    /// The timestamp of the newest row, which supplies `limit` and `plan`.
    at: u64,
}

pub(super) async fn list(call: Call<UsageQuery>) -> ApiResult {
    let control = call.control();
    let query = call.query;
    let periods = match &query.period {
        Some(name) => vec![parse_period(name)?],
        None => current_periods(),
    };
    let after = match &query.cursor {
        Some(cursor) => Position::from_cursor(cursor).ok_or_else(|| {
            ApiError::malformed("invalid cursor: use the `next` value from the previous page")
        })?,
        None => Position::default(),
    };
    let partitions = match query.consumer.as_deref().map(consumer_partition) {
        Some(only) => only..only + 1,
        None => after.partition..PARTITIONS,
    };
    let mut warnings = Vec::new();
    if !catch_up(&control).await {
        warnings.push(NO_QUORUM.to_owned());
    } else if has_unsaved_usage(control.clone()).await? {
        warnings.push(UNSAVED.to_owned());
    }
    if query.cursor.is_none() {
        warnings.extend(redis_warning(&control, &periods));
        for &period in &periods {
            warnings.extend(restore_warning(control.clone(), period, partitions.clone()).await?);
        }
    }
    let consumer = query.consumer.map(stored_name);
    let namespaces = namespaces(query.namespace);
    let limit = page_size(query.limit);
    let mut rows: Vec<(Position, Total)> = Vec::new();
    let mut next = None;
    for partition in partitions {
        for (position, total) in sum_usage(&control, &periods, partition).await? {
            let label = &position.label;
            let is_visible = namespaces
                .as_ref()
                .is_none_or(|all| all.contains(&label.namespace));
            let is_selected = consumer.as_ref().is_none_or(|name| *name == label.name);
            if is_visible && is_selected && position > after {
                rows.push((position, total));
            }
        }
        if rows.len() > limit {
            rows.truncate(limit);
            next = rows.last().map(|(position, _)| position.to_cursor());
            break;
        }
    }
    rows.sort_by(|(a, _), (b, _)| a.label.cmp(&b.label));
    let items: Vec<_> = rows
        .into_iter()
        .map(|(position, total)| json!(to_usage_item(position, &total)).to_string())
        .collect();
    let mut response = raw_page(&items, next, control.state().revision());
    for warning in warnings
        .iter()
        .flat_map(|text| HeaderValue::from_bytes(text.as_bytes()))
    {
        response.headers_mut().append(WARNING_HEADER, warning);
    }
    Ok(response)
}

/// Waits for the usage that the cluster has committed. Returns false if this node has no quorum.
async fn catch_up(control: &Control) -> bool {
    let Some(log) = control.ledger().log().cloned() else {
        return true;
    };
    log.leadership().is_some() && run_blocking(move || log.catch_up()).await.is_ok()
}

async fn has_unsaved_usage(control: Arc<Control>) -> ApiResult<bool> {
    run_blocking(move || Ok::<_, dgate_control::LedgerError>(control.has_unsaved_usage())).await
}

/// Explains why the stored totals of a period may be too low.
async fn restore_warning(
    control: Arc<Control>,
    period: CalendarPeriod,
    partitions: Range<usize>,
) -> ApiResult<Option<String>> {
    if !run_blocking(move || is_usage_incomplete(control.ledger(), period, partitions)).await? {
        return Ok(None);
    }
    Ok(Some(format!(
        "the totals of {} are incomplete, because a gateway could not save its usage before it stopped, or \
         because they combine copies of a storage that was cloned or rolled back: actual usage may be higher, so compare with your earlier exports",
        period.name()
    )))
}

/// Explains why Redis may have lost usage of these periods.
fn redis_warning(control: &Control, periods: &[CalendarPeriod]) -> Option<String> {
    let durability = control.quota().metering().remote.get()?.durability();
    let (time, event) = match durability.lost_at {
        Some(time) => (time, "lost data"),
        None => (
            durability.volatile_since?,
            "started without `appendonly yes`",
        ),
    };
    if periods.iter().all(|period| period.start > time) {
        return None;
    }
    let day = CalendarPeriod::containing(Period::Day, time).name();
    Some(format!(
        "Redis {event} on {day}, so earlier usage may be missing: compare with your last export"
    ))
}

/// The sources of the consumers with this name that have used a quota in the current month or day.
pub(super) async fn current_sources(
    control: &Arc<Control>,
    namespace: &str,
    name: &str,
) -> ApiResult<BTreeSet<String>> {
    let totals = sum_usage(control, &current_periods(), consumer_partition(name)).await?;
    let name = stored_name(name.to_owned());
    let labels = totals.into_keys().map(|position| position.label);
    let selected = labels.filter(|label| label.namespace == namespace && label.name == name);
    Ok(selected.map(|label| label.source.clone()).collect())
}

fn parse_period(name: &str) -> ApiResult<CalendarPeriod> {
    CalendarPeriod::from_name(name).ok_or_else(|| {
        ApiError::malformed(format!(
            "invalid period `{name}`: use a month such as `2027-01`, or a day such as `2027-01-15`"
        ))
    })
}

fn current_periods() -> Vec<CalendarPeriod> {
    let now = unix_seconds();
    Vec::from([Period::Month, Period::Day].map(|unit| CalendarPeriod::containing(unit, now)))
}

async fn sum_usage(
    control: &Arc<Control>,
    periods: &[CalendarPeriod],
    partition: usize,
) -> ApiResult<BTreeMap<Position, Total>> {
    let mut totals = BTreeMap::<Position, Total>::new();
    for &period in periods {
        for row in read_rows(control.clone(), period, partition).await? {
            let AccountOwner::Consumer(label) = row.owner else {
                continue;
            };
            let position = Position {
                partition,
                period: period.name(),
                label,
            };
            let total = totals.entry(position).or_default();
            total.used += row.used;
            if row.at >= total.at {
                total.at = row.at;
                total.limit = row.limit;
                total.plan = row.plan;
            }
        }
    }
    Ok(totals)
}

async fn read_rows(
    control: Arc<Control>,
    period: CalendarPeriod,
    partition: usize,
) -> ApiResult<Vec<UsageRow>> {
    let metering = control.quota().metering().clone();
    let mut rows = run_blocking(move || stored_usage(control.ledger(), period, partition)).await?;
    let Some(remote) = metering.remote.get() else {
        return Ok(rows);
    };
    let remote_rows = remote.report(period, partition, &rows).await.map_err(|error| {
        let detail = format!("cannot read the usage from Redis: {error}: check `dgate status`, and that the Redis user may run HVALS");
        ApiError::unavailable("counters_unavailable", detail)
    })?;
    rows.extend(remote_rows);
    Ok(rows)
}

fn to_usage_item(position: Position, total: &Total) -> UsageItem {
    let label = Arc::unwrap_or_clone(position.label);
    UsageItem {
        namespace: label.namespace,
        budget: label.budget,
        name: label.name,
        source: label.source,
        count: label.count,
        period: position.period,
        used: to_json_number(total.used),
        limit: (total.limit < UNLIMITED).then(|| to_json_number(total.limit)),
        plan: total.plan.as_deref().map(str::to_owned),
    }
}

/// Converts an amount to an integer if it is whole. Otherwise, rounds away accumulated
/// floating-point error.
fn to_json_number(amount: f64) -> Number {
    match Number::from_f64((amount * 1e9).round() / 1e9) {
        Some(cost) if amount.fract() != 0.0 => cost,
        _ => Number::from(amount as u64),
    }
}
