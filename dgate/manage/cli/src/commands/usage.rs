//! `dgate usage` prints what each consumer has used of its daily and monthly quotas, including as
//! CSV for billing.

use super::failure::Failure;
use super::http::Connection;
use super::output::{Output, OutputFormat, note, print, sanitize};
use super::pages::pages;
use super::received::{WithRawJson, json_list};
use super::table::listing;
use dgate_api::endpoints::LIST_USAGE;
use dgate_api::messages::{UsageItem, UsageQuery};
use dgate_core::internal::quota::CalendarPeriod;

const OPERATION: &str = "usage";
const COLUMNS: [&str; 9] = [
    "namespace",
    "budget",
    "name",
    "source",
    "count",
    "period",
    "used",
    "limit",
    "plan",
];

/// Arguments of `dgate usage`.
#[derive(clap::Args)]
pub struct Usage {
    /// Filter by namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Filter by consumer name
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,
    /// A month such as 2027-01 for monthly quotas, or a day such as 2027-01-15 for daily quotas
    /// [default: the current ones, in UTC]
    #[arg(long)]
    period: Option<String>,
    /// Print this node's totals even if it has no quorum, in which case they may be too low
    #[arg(long)]
    allow_stale: bool,
    #[command(flatten)]
    connection: Connection,
    /// Output format
    #[arg(
        short = 'o',
        long = "output",
        value_enum,
        default_value_t,
        value_name = "FORM",
        help_heading = "Output"
    )]
    form: UsageFormat,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum UsageFormat {
    /// A table
    #[default]
    Table,
    /// JSON, as the Admin API returns it
    Json,
    /// The API response as YAML
    Yaml,
    /// Comma-separated values with a header row
    Csv,
}

impl From<UsageFormat> for OutputFormat {
    fn from(form: UsageFormat) -> Self {
        match form {
            UsageFormat::Table | UsageFormat::Csv => Self::Table,
            UsageFormat::Json => Self::Json,
            UsageFormat::Yaml => Self::Yaml,
        }
    }
}

impl Usage {
    pub(super) fn run(&self) -> Result<(), Failure> {
        if let Some(period) = &self.period
            && CalendarPeriod::from_name(period).is_none()
        {
            let cause = format!("`{period}` is not a valid month or day");
            let hint = "use a month such as `2027-01`, or a day such as `2027-01-15`";
            return Err(Failure::usage("--period", cause, hint));
        }
        let api = self.connection.open()?;
        let mut line = LIST_USAGE.line_with_query(&UsageQuery {
            namespace: self.namespace.clone(),
            consumer: self.consumer.clone(),
            period: self.period.clone(),
            ..UsageQuery::default()
        });
        if !self.allow_stale {
            line = line.with_parameter("consistent", "true");
        }
        let mut items: Vec<WithRawJson<UsageItem>> = pages(&api, &line, None, OPERATION)?;
        items.sort_by_cached_key(|item| cells(item));
        let output = Output {
            form: self.form.into(),
            quiet: false,
        };
        if items.is_empty() && output.is_human_readable() {
            note(
                "no usage found: `rate-limit` with `by: consumer` records months with `period: month`, and days with `period: day`",
            );
        }
        if self.form == UsageFormat::Csv {
            return Ok(print(&csv(&items))?);
        }
        Ok(output.show(&json_list(&items), |_| {
            listing(&COLUMNS, &items, |item| cells(item))
        })?)
    }
}

fn cells(item: &UsageItem) -> Vec<String> {
    vec![
        item.namespace.clone(),
        item.budget.clone(),
        item.name.clone(),
        item.source.clone(),
        item.count.clone(),
        item.period.clone(),
        item.used.to_string(),
        item.limit
            .as_ref()
            .map_or_else(|| "none".to_owned(), ToString::to_string),
        item.plan.clone().unwrap_or_default(),
    ]
}

fn csv(items: &[WithRawJson<UsageItem>]) -> String {
    let mut csv = COLUMNS.join(",") + "\n";
    for item in items {
        let fields: Vec<_> = cells(item).iter().map(|cell| csv_field(cell)).collect();
        csv.push_str(&fields.join(","));
        csv.push('\n');
    }
    csv
}

/// Quotes a field (RFC 4180), and puts `'` before anything that a spreadsheet would evaluate. In
/// some locales, spreadsheets also start a new cell after a semicolon.
fn csv_field(value: &str) -> String {
    let mut field = String::new();
    for part in sanitize(value).split_inclusive(';') {
        let start = part.trim_start_matches(|c: char| c.is_whitespace() || c == '"');
        if start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']) {
            field.push('\'');
        }
        field.push_str(part);
    }
    if field.contains([',', ';', '"']) {
        return format!("\"{}\"", field.replace('"', "\"\""));
    }
    field
}
