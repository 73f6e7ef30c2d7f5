//! Tests with other servers at the address of the Admin API, and with proxies that time out.

use super::*;
use dgate_tests::upstream::TestUpstream;
use http::{Response, StatusCode};

/// A server that sends this response to every request.
fn answers(status: StatusCode, media: &'static str, body: &'static str) -> TestUpstream {
    TestUpstream::with(move |_| async move {
        let response = Response::builder()
            .status(status)
            .header("content-type", media);
        response.body(body.to_owned()).unwrap()
    })
}

const COMMANDS: [&[&str]; 9] = [
    &["apply", "-f", "a.yaml"],
    &["diff", "-f", "a.yaml"],
    &["put", "namespace", "shop"],
    &["patch", "namespace", "shop", "tags=a"],
    &["delete", "namespace", "shop"],
    &["rollback", "1"],
    &["plugin", "remove", "namespace", "shop", "cors"],
    &["list", "namespaces"],
    &["export"],
];

fn place(server: &TestUpstream) -> Place {
    Place::new()
        .file("a.yaml", "namespaces: [{ name: shop }]\n")
        .variable("DGATE_ADMIN_API", &server.url())
}

#[test]
fn recognises_login_pages_of_other_servers() {
    for (media, body) in [
        ("text/html", "<html>Please sign in</html>"),
        ("application/json", r#"{"ok": true, "items": []}"#),
        ("application/json", ""),
    ] {
        let server = answers(StatusCode::OK, media, body);
        for args in COMMANDS {
            fails(&place(&server), args, 1, &["not from a gateway", "--admin"]);
        }
        fails(&place(&server), &["logs", "-f"], 1, &["not from a gateway"]);
        fails(&place(&server), &["healthcheck"], 1, &["--admin"]);
    }
}

#[test]
fn reports_changes_with_unknown_result() {
    for status in [
        StatusCode::GATEWAY_TIMEOUT,
        StatusCode::BAD_GATEWAY,
        StatusCode::SERVICE_UNAVAILABLE,
    ] {
        let server = answers(status, "text/html", "<html>sorry</html>");
        for args in &COMMANDS[..6] {
            let done = ends(place(&server).run(args), 1);
            let may = done
                .stderr
                .contains("the change may have been applied anyway");
            assert!(
                may && !done.stderr.contains("nothing was changed"),
                "{args:?}: {done:?}"
            );
        }
    }
}
