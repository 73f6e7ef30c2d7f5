//! Tests of `cors` in a pipeline.

use dgate_core::plugin::PluginInstance;
use dgate_core::{
    Body, BoxError, Error, ErrorKind, FieldError, Pipeline, Registry, Request, Response, Setup,
};
use dgate_plugin_cors::CorsLayer;
use http::Method;
use serde_json::{Value, json};
use tower::{Layer, service_fn};

use crate::stack::send;

fn plug(config: Value) -> Result<PluginInstance, BoxError> {
    let mut registry = Registry::default();
    registry.add::<CorsLayer>();
    registry
        .get("cors")
        .unwrap()
        .plug(config, &Setup::default())
}

fn app() -> Value {
    json!({
        "allow_origins": ["https://app.test", "*.dev.test"],
        "allow_methods": ["GET", "PUT"],
        "allow_headers": ["x-token"],
        "expose_headers": ["x-upstream"],
        "max_age": "10m",
    })
}

/// The service returns the received method and its own CORS headers. It fails at `/fails`.
async fn call_cors(
    config: Value,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
) -> Result<Response, Error> {
    let service = service_fn(|req: Request| async move {
        if req.uri().path() == "/fails" {
            return Err::<_, BoxError>(Error::new(ErrorKind::RateLimited).into());
        }
        let response = http::Response::builder()
            .header("x-method", req.method().as_str())
            .header("vary", "accept-language")
            .header("access-control-allow-origin", "*");
        Ok(response.body(Body::empty()).unwrap())
    });
    let stack = plug(config)
        .unwrap()
        .layer
        .unwrap()
        .layer(Pipeline::new(service));
    let mut request = http::Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::empty()).unwrap();
    send(stack, request).await
}

fn header<'r>(response: &'r Response, name: &str) -> Option<&'r str> {
    response.headers().get(name).map(|v| v.to_str().unwrap())
}

#[tokio::test]
async fn allowed_origins_may_read_responses() {
    for origin in ["https://app.test", "http://a.dev.test"] {
        let response = call_cors(app(), Method::GET, "/", &[("origin", origin)])
            .await
            .unwrap();
        assert_eq!(
            header(&response, "access-control-allow-origin"),
            Some(origin)
        );
        assert_eq!(
            header(&response, "access-control-expose-headers"),
            Some("x-upstream")
        );
        assert_eq!(header(&response, "access-control-allow-credentials"), None);
        let vary: Vec<_> = response.headers().get_all("vary").iter().collect();
        assert_eq!(vary, ["accept-language", "origin"]);
    }
}

#[tokio::test]
async fn removes_cors_headers_of_the_service_for_other_origins() {
    let origin = [("origin", "https://app.test.evil.test")];
    let response = call_cors(app(), Method::GET, "/", &origin).await.unwrap();
    assert_eq!(header(&response, "access-control-allow-origin"), None);
    assert_eq!(header(&response, "x-method"), Some("GET"));
}

#[tokio::test]
async fn other_origins_get_no_part_of_the_policy() {
    let mut config = app();
    config["allow_credentials"] = true.into();
    let origin = ("origin", "https://other.test");
    let preflight = ("access-control-request-method", "PUT");
    for (method, headers) in [
        (Method::GET, &[origin][..]),
        (Method::OPTIONS, &[origin, preflight]),
    ] {
        let response = call_cors(config.clone(), method, "/", headers)
            .await
            .unwrap();
        let mut names = response.headers().keys().map(|name| name.as_str());
        assert_eq!(names.find(|n| n.starts_with("access-control-")), None);
        assert!(response.headers().contains_key("vary"));
    }
}

#[tokio::test]
async fn answers_preflights_without_the_service() {
    let preflight = [
        ("origin", "https://app.test"),
        ("access-control-request-method", "PUT"),
        ("access-control-request-headers", "x-token"),
    ];
    let response = call_cors(app(), Method::OPTIONS, "/", &preflight)
        .await
        .unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(header(&response, "x-method"), None);
    assert_eq!(
        header(&response, "access-control-allow-origin"),
        Some("https://app.test")
    );
    assert_eq!(
        header(&response, "access-control-allow-methods"),
        Some("GET,PUT")
    );
    assert_eq!(
        header(&response, "access-control-allow-headers"),
        Some("x-token")
    );
    assert_eq!(header(&response, "access-control-max-age"), Some("600"));
}

#[tokio::test]
async fn forwards_other_options_requests() {
    let response = call_cors(app(), Method::OPTIONS, "/", &[]).await.unwrap();
    assert_eq!(header(&response, "x-method"), Some("OPTIONS"));
    let origin = [("origin", "https://app.test")];
    let response = call_cors(app(), Method::OPTIONS, "/", &origin)
        .await
        .unwrap();
    assert_eq!(header(&response, "x-method"), Some("OPTIONS"));
    assert_eq!(
        header(&response, "access-control-allow-origin"),
        Some("https://app.test")
    );
}

#[tokio::test]
async fn errors_have_cors_headers() {
    let origin = [("origin", "https://app.test")];
    let error = call_cors(app(), Method::GET, "/fails", &origin)
        .await
        .unwrap_err();
    assert_eq!(error.kind(), ErrorKind::RateLimited);
    let told = error
        .headers()
        .iter()
        .find(|(n, _)| n == "access-control-allow-origin");
    assert_eq!(told.unwrap().1, "https://app.test");
}

#[tokio::test]
async fn credentials_require_listed_origins() {
    let mut config = app();
    config["allow_credentials"] = true.into();
    let origin = [("origin", "https://app.test")];
    let response = call_cors(config.clone(), Method::GET, "/", &origin)
        .await
        .unwrap();
    assert_eq!(
        header(&response, "access-control-allow-credentials"),
        Some("true")
    );
    assert_eq!(
        header(&response, "access-control-allow-origin"),
        Some("https://app.test")
    );
    for field in [
        "allow_origins",
        "allow_methods",
        "allow_headers",
        "expose_headers",
    ] {
        let mut config = config.clone();
        config[field] = json!(["*"]);
        let error = plug(config).err().unwrap();
        let pointer = error
            .downcast_ref::<FieldError>()
            .unwrap()
            .pointer()
            .to_owned();
        assert_eq!(pointer, format!("/{field}/0"));
    }
}

#[tokio::test]
async fn wildcards_allow_everything() {
    let config = json!({"allow_origins": ["*"], "allow_methods": ["*"], "allow_headers": ["*"]});
    let response = call_cors(config, Method::GET, "/", &[("origin", "https://any.test")])
        .await
        .unwrap();
    assert_eq!(header(&response, "access-control-allow-origin"), Some("*"));
    assert_eq!(header(&response, "vary"), Some("accept-language"));
}

#[tokio::test]
async fn preflight_responses_list_values_in_the_spelling_of_browsers() {
    let config = json!({
        "allow_origins": ["https://app.test"],
        "allow_methods": ["get", "put", "patch"],
        "allow_headers": ["*", "Authorization"],
    });
    let preflight = [
        ("origin", "https://app.test"),
        ("access-control-request-method", "PUT"),
    ];
    let response = call_cors(config, Method::OPTIONS, "/", &preflight)
        .await
        .unwrap();
    for (name, expected) in [
        ("access-control-allow-methods", "GET,PUT,PATCH,patch"),
        ("access-control-allow-headers", "*,authorization"),
    ] {
        assert_eq!(header(&response, name), Some(expected));
    }
}

#[test]
fn reports_the_invalid_entry() {
    for (field, entry) in [
        ("allow_origins", "app.test"),
        ("allow_methods", "GET PUT"),
        ("allow_headers", "no header"),
        ("expose_headers", ""),
    ] {
        let mut config = json!({"allow_origins": ["https://app.test"]});
        config[field] = json!([
            if field == "allow_origins" {
                "*.x.test"
            } else {
                "Fine"
            },
            entry
        ]);
        let error = plug(config).err().unwrap();
        let pointer = error
            .downcast_ref::<FieldError>()
            .unwrap()
            .pointer()
            .to_owned();
        assert_eq!(pointer, format!("/{field}/1"));
    }
    assert!(plug(json!({})).is_err());
    assert!(plug(json!({"allow_origins": []})).is_err());
}
