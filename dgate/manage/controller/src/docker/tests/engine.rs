//! Tests the Docker Engine API client against a mock server.

use crate::docker::container::Container;
use crate::docker::engine::Engine;
use dgate_tests::upstream::TestUpstream;
use http::Response;
use serde_json::json;

#[tokio::test]
async fn negotiates_the_api_version_and_tolerates_inspect_errors() {
    let server = TestUpstream::with(async |request| {
        let (status, body) = match request.path() {
            "/_ping" => (200, json!("OK")),
            "/v1.52/containers/json?all=1" => (
                200,
                json!([{"Id": "good"}, {"Id": "gone"}, {"Id": "broken"}]),
            ),
            "/v1.52/containers/good/json" => (200, json!({"State": {"Status": "running"}})),
            "/v1.52/containers/broken/json" => (500, json!({})),
            _ => (404, json!({})),
        };
        let response = Response::builder()
            .status(status)
            .header("api-version", "1.52");
        response.body(body.to_string()).unwrap()
    });
    let engine = Engine::new(format!("tcp://{}", server.addr())).unwrap();
    let earlier = Container {
        id: "broken".to_owned(),
        is_running: true,
        ..Container::default()
    };
    let containers = engine.containers(&[earlier], |_| true).await.unwrap();
    let states = containers.iter().map(|container| {
        (
            container.id.as_str(),
            container.is_running,
            container.failure.is_some(),
        )
    });
    assert_eq!(
        Vec::from_iter(states),
        [("good", true, false), ("broken", true, true)]
    );
    assert!(
        server
            .requests()
            .iter()
            .all(|request| request.method == "GET")
    );
}
