//! Tests of `redirect` in a pipeline.

use dgate_core::plugin::PluginInstance;
use dgate_core::{
    Body, BoxError, FieldError, HookLayer, Pipeline, Registry, Request, Response, Setup,
};
use dgate_plugin_redirect::Redirect;
use serde_json::{Value, json};
use tower::{ServiceExt, service_fn};

fn plug(config: Value) -> Result<PluginInstance, BoxError> {
    let mut registry = Registry::default();
    registry.add::<Redirect>();
    registry
        .get("redirect")
        .unwrap()
        .plug(config, &Setup::default())
}

#[tokio::test]
async fn responds_without_the_service() {
    for (config, status) in [
        (
            json!({"location": "https://new.test/there?a=1#b", "status": 308}),
            308,
        ),
        (json!({"location": "https://new.test/there?a=1#b"}), 302),
    ] {
        let plugged = plug(config).unwrap();
        let never = service_fn(|_: Request| async {
            panic!("it must not be called") as Result<Response, BoxError>
        });
        let stack = Pipeline::builder()
            .layer(HookLayer::shared(plugged.hooks))
            .service(never);
        let response = stack.oneshot(Request::new(Body::empty())).await.unwrap();
        assert_eq!(response.status(), status);
        assert_eq!(
            response.headers()["location"],
            "https://new.test/there?a=1#b"
        );
    }
}

#[test]
fn reports_the_invalid_field() {
    for (config, pointer) in [
        (json!({"location": ""}), "/location"),
        (json!({"location": "https://a b"}), "/location"),
        (json!({"location": "/a\r\nx: y"}), "/location"),
        (json!({"location": "/", "status": 200}), "/status"),
        (json!({"location": "/", "status": 304}), "/status"),
    ] {
        let error = plug(config).err().unwrap();
        assert_eq!(
            error.downcast_ref::<FieldError>().unwrap().pointer(),
            pointer
        );
    }
    assert!(plug(json!({})).is_err());
}
