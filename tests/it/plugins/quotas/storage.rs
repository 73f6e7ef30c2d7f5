//! Tests of stored quota usage: restarts, backups, compaction and the limit on accounts.
//!
//! Each process is a writer with its own usage records, called segments. A fold is one record that
//! sums the segments of earlier writers.

use super::*;
use crate::control::clock::{HOUR, gateway_with_clock, shift_clock};
use dgate_core::internal::quota::{
    AccountTable, Accounts, CalendarPeriod, MAX_ACCOUNTS, UsageCharge,
};
use dgate_core::quota::{AccountOwner, Period, Quota};

fn start_with_storage(bundle: Value) -> Process {
    Process::start(json!({"storage": {"path": "data"}, "resources": bundle}))
}

#[tokio::test]
async fn keeps_usage_since_reset_across_restart() {
    for long_limit in long_limits(2) {
        let gateway = start_with_storage(paid_api(long_limit));
        expect_statuses(gateway.addr(), &[200, 200]).await;
        command(&gateway, &["budgets", "reset", "--consumer", "ann"]);
        expect_statuses(gateway.addr(), &[200]).await;
        let gateway = restart(gateway);
        expect_statuses(gateway.addr(), &[200, 429]).await;
    }
}

#[tokio::test]
async fn merges_restored_usage_once() {
    let old = start_with_storage(paid_api(monthly(4)));
    expect_statuses(old.addr(), &[200, 200]).await;
    expect_usage(old.admin_addr(), "", 2).await;
    let file = old.dir().path().join("backup");
    let file = file.to_str().unwrap();
    command(&old, &["backup", file]);
    let new = start_with_storage(paid_api(monthly(4)));

    // Each gateway has the backup's two requests and one more, although `old` had already counted
    // the two.
    for gateway in [&old, &new] {
        expect_statuses(gateway.addr(), &[200]).await;
        command(gateway, &["restore", file]);
        expect_usage(gateway.admin_addr(), "", 3).await;
        expect_statuses(gateway.addr(), &[200, 429]).await;
    }
}

#[tokio::test]
async fn restore_skips_usage_with_warning_while_clock_is_years_ahead() {
    let old = start_with_storage(paid_api(monthly(4)));
    expect_statuses(old.addr(), &[200, 200]).await;
    expect_usage(old.admin_addr(), "", 2).await;
    let file = old.dir().path().join("backup");
    let file = file.to_str().unwrap();
    command(&old, &["backup", file]);

    // Two years ahead, the backup's usage has expired.
    let new = gateway_with_clock(2 * 365 * 24 * HOUR);
    let restore = || command(&new, &["restore", file, "-o", "json"]);
    let warning = "expired totals are not restored";
    assert!(restore().contains(warning));

    // With the correct time, the same backup restores the usage.
    shift_clock(new.dir(), 0);
    assert!(!restore().contains(warning));
    expect_usage(new.admin_addr(), "", 2).await;
}

#[tokio::test]
async fn suspended_consumer_keeps_its_usage() {
    let gateway = TestGateway::start(paid_api(monthly(2)));
    expect_statuses(gateway.addr(), &[200]).await;
    for (disabled, statuses) in [(true, [403, 403]), (false, [200, 429])] {
        let body = json!({"disabled": disabled});
        gateway
            .admin("PATCH", "/api/v1/consumer/default/ann", Some(body))
            .await;
        expect_statuses(gateway.addr(), &statuses).await;
    }
}

#[tokio::test]
async fn keeps_total_through_compaction() {
    let gateway = start_with_storage(paid_api(monthly(3)));
    let admin = gateway.admin_addr();
    let segments = async || {
        let path = "/api/v1/document?namespace=plugins.dgate.internal&collection=dgate.usage";
        get(admin, path).await.json()["items"]
            .as_array()
            .unwrap()
            .clone()
    };
    expect_statuses(gateway.addr(), &[200]).await;
    expect_usage(admin, "", 1).await;

    // Fill the segment with copies of its row, as many later writes would, to cause a compaction.
    // A row holds the account's total so far, so the copies add no usage.
    let first = segments().await.remove(0);
    let path = format!(
        "/api/v1/document/plugins.dgate.internal/dgate.usage/{}",
        first["id"].as_str().unwrap()
    );
    let rows = vec![first["data"][0].clone(); 200];
    assert_eq!(
        call(admin, "PUT", &path, &[], Some(json!({"data": rows})))
            .await
            .status,
        200
    );
    expect_statuses(gateway.addr(), &[200]).await;
    expect_usage(admin, "", 2).await;

    // The compaction replaces the filled segment and that of the second request with a single one.
    poll_until(DEADLINE, "one segment", async || {
        let mut remaining = segments().await;
        // A delayed writer compacts before the second request, which leaves a segment with only the
        // first row.
        remaining.retain(|segment| segment["data"] != first["data"]);
        remaining.len() == 1
    })
    .await;

    // The stored total is still two, so one request remains.
    let gateway = restart(gateway);
    expect_statuses(gateway.addr(), &[200, 429]).await;
}

#[test]
fn evicts_only_client_accounts() {
    let is_shared = true;
    let meter = Quota::default().meter(Period::Month, is_shared).unwrap();
    let shared_key = 0;
    meter.add(shared_key, 1.0, 100.0, &|| AccountOwner::Shared);

    // Each client uses as much as its number. The limits of 100 and 10 are only for the report.
    let client_key = |number: u32| u128::from(number) << 64;
    for number in 1..8000 {
        meter.add(client_key(number), f64::from(number), 10.0, &|| {
            AccountOwner::Client
        });
    }

    // The first client was evicted, but neither the shared account nor the last client.
    assert_eq!(
        [shared_key, client_key(1), client_key(7999)].map(|key| meter.used(key)),
        [1.0, 0.0, 7999.0]
    );
}

#[tokio::test]
async fn warns_near_account_limit_and_rejects_new_consumers_at_it() {
    // A single gateway does not store minutes, and a future one cannot end during the test.
    let minute = CalendarPeriod::containing(Period::Minute, 10_000_000_000);
    let gateway = TestGateway::start(paid_api(monthly(2)));
    let metering = gateway.control().quota().metering().clone();
    expect_statuses(gateway.addr(), &[200]).await;

    // Fill the table to three quarters of the limit, and then completely. `pinned` is the number of
    // accounts that count towards the limit.
    for (accounts, severity) in [(375_000, "warning"), (MAX_ACCOUNTS, "error")] {
        for key in metering.table.pinned()..accounts {
            metering.table.add(minute, one_request(key as u128));
        }
        assert_status_reports_accounts(&gateway, accounts, severity).await;
    }

    // Bob would need a new account, but Ann already has one.
    assert_eq!(get_as_consumer(gateway.addr(), "bob").await.status, 503);
    expect_statuses(gateway.addr(), &[200, 429]).await;

    // A quota that is not enforced admits Bob, without creating an account.
    assert_soft_quota_admits_new_consumer(&gateway).await;
    assert_eq!(metering.table.pinned(), MAX_ACCOUNTS);
}

async fn assert_soft_quota_admits_new_consumer(gateway: &TestGateway) {
    gateway
        .apply(paid_api(limit(
            json!({"limit": 2, "period": "month", "enforce": false}),
        )))
        .await;
    assert_eq!(get_as_consumer(gateway.addr(), "bob").await.status, 200);
}

async fn assert_status_reports_accounts(gateway: &TestGateway, accounts: usize, severity: &str) {
    let status = get(gateway.admin_addr(), "/api/v1/status").await.json();
    let summary = format!("{accounts} of 500000 quota accounts are in use");
    let mut problems = status["problems"].as_array().unwrap().iter();
    assert!(
        problems.any(|problem| problem["summary"] == summary && problem["severity"] == severity),
        "{status}"
    );
}

/// The charge of one request to the account with this key.
fn one_request(key: u128) -> UsageCharge<'static> {
    UsageCharge {
        key,
        amount: 1.0,
        limit: 9.0,
        plan: None,
        at: 0,
        owner: &|| AccountOwner::Shared,
    }
}

#[test]
fn frees_accounts_of_closed_periods_before_saving() {
    let table = AccountTable::default();
    let periods =
        [Period::Hour, Period::Day, Period::Month].map(|unit| CalendarPeriod::containing(unit, 0));
    for period in periods {
        table.add(period, one_request(0));
    }
    let [_, day, month] = periods;
    // A period is closed only after a grace time.
    let after_day = day.end + 60;
    let partition = 0;
    let writer = 0;

    table.drop_closed(after_day);
    // Only the open month counts towards the account limit, but the day's total is still unsaved.
    // The hour is dropped unsaved, because the usage report covers only days and longer periods.
    assert_eq!(table.pinned(), 1);
    let unsaved: Vec<_> = table
        .take_changes(partition, writer)
        .into_iter()
        .map(|(period, _)| period)
        .collect();
    assert_eq!(unsaved, [day, month]);

    // The day stays until its total is durable, because it may still have to go to a file.
    table.drop_closed(after_day);
    assert_eq!(table.size(day, partition), 1);
    table.confirm_saved();
    table.drop_closed(after_day);
    assert_eq!(table.pinned(), 1);
    assert_eq!(table.size(day, partition), 0);
}

#[tokio::test]
async fn counts_restored_backup_once_after_folding() {
    let mut gateway = start_with_storage(paid_api(monthly(6)));
    let backup = gateway.dir().path().join("backup");
    let backup = backup.to_str().unwrap();
    expect_statuses(gateway.addr(), &[200]).await;
    expect_usage(gateway.admin_addr(), "", 1).await;
    command(&gateway, &["backup", backup]);
    for _ in 0..4 {
        gateway = restart(gateway);
        expect_statuses(gateway.addr(), &[200]).await;
    }
    expect_usage(gateway.admin_addr(), "", 5).await;
    // One record for each of the last three processes, and one that sums all earlier ones.
    expect_stored_writers(gateway.admin_addr(), 4).await;

    // The fold already includes the backup's request, so the total does not change.
    command(&gateway, &["restore", backup]);
    expect_usage(gateway.admin_addr(), "", 5).await;
    expect_statuses(gateway.addr(), &[200, 429]).await;
}

/// Two folds that include the same writer both contain its usage.
#[tokio::test]
async fn warns_on_export_about_overlapping_folds() {
    let gateway = TestGateway::start(paid_api(monthly(2)));
    // A month in the future cannot expire during the test.
    let month = CalendarPeriod::from_name("2286-11").unwrap();
    // Each fold has the number of its own writer, and also includes writer 1. The second fold
    // therefore overlaps the first.
    for (fold, expects_warning) in [(2, false), (3, true)] {
        // Maps each writer to the position of its last segment in the fold.
        let writers = json!({"1": [1, 1], fold.to_string(): [1, 1]});
        let manifest = json!({"generation": 0, "writers": writers, "is_incomplete": false});
        let id = format!("{:012}.month.{fold}", month.end);
        let path = format!("/api/v1/document/plugins.dgate.internal/dgate.usage.folds/{id}");
        let body = json!({"data": manifest});
        assert_eq!(gateway.admin("PUT", &path, Some(body)).await.status, 201);
        let export = get(gateway.admin_addr(), "/api/v1/usage?period=2286-11").await;
        assert_eq!(export.header("x-dgate-warning").is_some(), expects_warning);
    }
}
