//! Tests that a team sees only the queues of its own namespaces.

use super::*;

#[tokio::test]
async fn a_team_sees_no_problem_or_message_of_another_team() {
    let teams = Teams::start();
    let queue = json!({"queue": true, "durable": false, "max_messages": 1});
    teams
        .assert_allowed("blog", "PUT collection/blog/jobs", queue)
        .await;
    let message = json!({"data": 1, "delivery": {"dead": true}});
    teams
        .assert_allowed("blog", "PUT document/blog/jobs/a", message)
        .await;

    for (who, is_visible) in [("ops", true), ("blog", true), ("shop", false)] {
        let status = teams.assert_allowed(who, "GET status", Value::Null).await;
        for text in ["queue_full", "queue_dead_letters", "blog/jobs"] {
            assert_eq!(status.contains(text), is_visible, "{who}: {status}");
        }
    }

    // A queue, an ordinary collection and a missing one look the same.
    let mut statuses = Vec::new();
    for collection in ["jobs", "app", "missing"] {
        let request = format!("GET document?namespace=blog&collection={collection}&state=dead");
        statuses.push(teams.call_as("shop", &request, Value::Null).await.status);
    }
    assert_eq!(statuses, [403; 3]);

    let request = "GET document?namespace=blog&collection=jobs&state=dead";
    let page = teams.assert_allowed("billing", request, Value::Null).await;
    assert!(page.contains(r#""id":"a""#), "{page}");
}
