//! `dgate budgets`: shows the remaining request, token and cost quotas of the `rate-limit` plugin,
//! and resets a consumer's quota.

use super::Client;
use super::failure::Failure;
use super::output::{note, sanitize};
use super::pages::pages;
use super::received::{WithRawJson, json_list};
use super::table::listing;
use dgate_api::endpoints::{LIST_BUDGETS, RESET_BUDGETS};
use dgate_api::messages::{BudgetItem, BudgetQuery, BudgetsReset, ResetQuery};

const OPERATION: &str = "budgets";

/// Arguments of `dgate budgets`.
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Budgets {
    #[command(subcommand)]
    action: Option<Action>,
    /// Show only accounts in this namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Show only this consumer's accounts
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,
    #[command(flatten)]
    client: Client,
}

#[derive(clap::Subcommand)]
enum Action {
    /// Restore the full allowance of one consumer; its recorded usage does not change
    Reset(Reset),
}

#[derive(clap::Args)]
struct Reset {
    /// The consumer's name
    #[arg(long, value_name = "NAME")]
    consumer: String,
    /// The consumer's namespace
    #[arg(long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// The consumer's source in `dgate usage`, if several consumers have this name
    #[arg(long)]
    source: Option<String>,
    /// Comment for the audit log
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    client: Client,
}

impl Reset {
    fn run(&self) -> Result<(), Failure> {
        let operation = "budgets reset";
        let api = self.client.connection.open()?;
        let query = ResetQuery {
            source: self.source.clone(),
            message: self.message.clone(),
        };
        let line = RESET_BUDGETS.line(&[self.namespace.as_str(), self.consumer.as_str()], &query);
        let response = api.call(&line, None)?;
        let reset =
            response.read::<BudgetsReset>(operation, "`dgate budgets` lists the accounts")?;
        let text = format!(
            "reset the allowance of {}/{} in {}",
            self.namespace,
            self.consumer,
            reset.budgets.join(", ")
        );
        Ok(self
            .client
            .output
            .show_change(&reset.json, |_| sanitize(&text) + "\n")?)
    }
}

impl Budgets {
    pub(super) fn run(&self) -> Result<(), Failure> {
        if let Some(Action::Reset(reset)) = &self.action {
            return reset.run();
        }
        let api = self.client.connection.open()?;
        let line = LIST_BUDGETS.line_with_query(&BudgetQuery {
            namespace: self.namespace.clone(),
            consumer: self.consumer.clone(),
            ..BudgetQuery::default()
        });
        let items: Vec<WithRawJson<BudgetItem>> = pages(&api, &line, None, OPERATION)?;
        let output = &self.client.output;
        if items.is_empty() && output.is_human_readable() {
            note(&match (&self.consumer, &self.namespace) {
                (Some(name), _) => format!("no budget applies to the consumer `{name}`"),
                (None, Some(name)) => format!("there are no budgets in the namespace `{name}`"),
                (None, None) => "there are no budgets: add `rate-limit` with `period`, `count: tokens`, `count: cost`, `plans` or `limit_from`".to_owned(),
            });
        }
        Ok(output.show(&json_list(&items), |_| format_table(&items))?)
    }
}

fn format_table(items: &[WithRawJson<BudgetItem>]) -> String {
    let columns = [
        "namespace",
        "budget",
        "account",
        "plan",
        "count",
        "limit",
        "spent",
        "left",
        "refused",
    ];
    listing(&columns, items, |item| {
        vec![
            item.namespace.clone().unwrap_or_default(),
            item.budget.clone(),
            account_label(item),
            item.plan.clone().unwrap_or_default(),
            item.count.clone(),
            match (item.limit, &item.period) {
                (Some(limit), Some(period)) => format!("{} per {period}", format_amount(limit)),
                (Some(limit), None) => format!("{} in {}", format_amount(limit), item.window),
                (None, _) => "none".to_owned(),
            },
            format_amount(item.spent),
            item.remaining.map(format_amount).unwrap_or_default(),
            rejection_period(item),
        ]
    })
}

fn account_label(item: &BudgetItem) -> String {
    if let (Some(name), Some(source)) = (&item.name, &item.source)
        && source != "declared"
    {
        return format!("{name} ({source})");
    }
    match (&*item.by, &item.name) {
        ("consumer" | "client_ip", Some(name)) => name.clone(),
        (by, Some(name)) => format!("{by} {name}"),
        ("global", None) => "(shared by all)".to_owned(),
        (by, None) => format!("(each new {by})"),
    }
}

/// Formats an amount. Values below 1 get extra decimals, because a single call often costs less
/// than a cent.
fn format_amount(value: f64) -> String {
    let decimals = if value < 1.0 { 6 } else { 2 };
    let text = format!("{value:.decimals$}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Describes how long the account's requests will be rejected. Empty if they are accepted.
fn rejection_period(item: &BudgetItem) -> String {
    if item.enforce == Some(false) {
        return "never".to_owned();
    }
    // Use the largest unit that gives a value of at least 2.
    match item.retry_after_seconds {
        Some(seconds @ ..120) => format!("for {seconds}s"),
        Some(seconds @ ..7200) => format!("for {}m", seconds.div_ceil(60)),
        Some(seconds @ ..172_800) => format!("for {}h", seconds.div_ceil(3600)),
        Some(seconds) => format!("for {}d", seconds.div_ceil(86_400)),
        None if item.exhausted => "always".to_owned(),
        None => String::new(),
    }
}
