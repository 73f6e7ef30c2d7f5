//! Tests of the filters of `dgate logs` on a gateway with several namespaces.

use super::*;

#[tokio::test]
async fn rejects_name_that_contradicts_namespace() {
    let teams = Teams::start();
    let conflict = teams
        .run_logs_command(&["--route", "shop/app", "--namespace", "blog"])
        .await;
    assert_eq!(conflict.code, Some(2), "{conflict:?}");
}

#[tokio::test]
async fn command_and_api_filters_accept_qualified_names() {
    let upstream = upstream_with_status(200);
    let teams = Teams::start();
    for team in BOTH_TEAMS {
        let urls = json!({"urls": [upstream.url()]});
        teams
            .assert_allowed(team, &format!("PATCH service/{team}/app"), urls)
            .await;
        let route = json!({"paths": ["/**"], "service": "app"});
        teams
            .assert_allowed(team, &format!("PUT route/{team}/app"), route)
            .await;
        teams.visit(team).await;
        teams.wait_for_log(team, ACCESS_RECORD).await;
    }

    // The filters also find the lines of a deleted route.
    teams
        .assert_allowed("shop", "DELETE route/shop/app", Value::Null)
        .await;
    for option in ["--route", "--service"] {
        let lines = teams
            .run_logs_command(&[option, "shop/app", "--since", "1h"])
            .await
            .stdout;
        assert!(
            lines.contains("shop.test") && !lines.contains("blog"),
            "{lines}"
        );
    }

    // The Admin API accepts the same form.
    let lines = teams.read("ops", "logs?service=blog/app").await;
    assert!(
        lines.contains("blog.test") && !lines.contains("shop"),
        "{lines}"
    );
}

#[tokio::test]
async fn distinguishes_unknown_route_from_empty_log() {
    let teams = Teams::start();
    let unknown = teams.run_logs_command(&["--route", "shop/ap"]).await;
    assert!(
        unknown.stderr.contains("`shop/ap` does not exist"),
        "{unknown:?}"
    );
    let quiet = teams.run_logs_command(&["--route", "shop/app"]).await;
    assert!(quiet.stderr.contains("no line matches"), "{quiet:?}");
}

#[tokio::test]
async fn since_rejects_future_or_invalid_time() {
    let teams = Teams::start();
    for (since, cause) in [("2999-01-01T00:00:00Z", "future"), ("yesterday", "invalid")] {
        let output = teams
            .run_logs_command(&["--follow", "--since", since])
            .await;
        assert_eq!(output.code, Some(2), "{output:?}");
        assert!(output.stderr.contains(cause), "{output:?}");
    }
}

#[tokio::test]
async fn since_selects_lines_after_past_time() {
    let teams = Teams::start();
    for _ in 0..60 {
        teams.visit("shop").await;
    }
    let count = async |since: &str| {
        let output = teams
            .run_logs_command(&["--route", "shop/app", "--since", since])
            .await;
        assert_eq!(output.code, Some(0), "{output:?}");
        output.stdout.lines().count()
    };
    // Each of the 60 requests logs two lines: the module's message and an access record.
    poll_until(DEADLINE, "all lines", async || count("1h").await == 120).await;
    assert_eq!(count("2020-01-31T12:00:00+02:00").await, 120);
    assert_eq!(count("0s").await, 0);
}
