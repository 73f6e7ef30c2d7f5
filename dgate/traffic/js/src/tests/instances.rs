//! Tests when JavaScript engines are created, shared and freed.

use super::{call_handler, compiled, exchange, module};
use crate::{Engine, JsModule, Source};
use dgate_core::hook::Hooks;
use dgate_core::units::Size;
use dgate_core::{Body, Request, Response};
use dgate_model::resource::Isolation;
use dgate_model::worker::pacing;
use futures_util::FutureExt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

const HELLO: &str = "export const requestHandler = () => 'fine';";

#[tokio::test]
async fn idle_instances_are_shared_and_surplus_ones_are_freed() {
    let module = compiled(&module(HELLO));
    let group = &module.0.group;
    let instance = async |thread| group.engine_for_thread(thread).wait().await.unwrap();
    let one = instance(0).await;
    let two = instance(1).await;
    assert!(!Arc::ptr_eq(&one, &two));
    group.sweep(Duration::from_secs(10));
    assert_eq!(group.engine_count(), 2);
    // The thread that creates an instance briefly holds a reference to it.
    while Arc::strong_count(&one) + Arc::strong_count(&two) > 4 {
        tokio::task::yield_now().await;
    }
    drop((one, two));
    for thread in [2, 3, 0] {
        instance(thread).await;
    }
    assert!(group.engine_count() <= 2);
    group.sweep(Duration::from_secs(10));
    assert_eq!(group.engine_count(), 1);
}

#[tokio::test]
async fn a_request_keeps_its_instance_between_hooks() {
    let module = compiled(&module(format!(
        "{HELLO} export const responseModifier = () => {{}};"
    )));
    let group = &module.0.group;
    let request = exchange();
    let first = Arc::downgrade(&group.engine_for(Some(&request)).wait().await.unwrap());
    let _other = group.engine_for_thread(0).wait().await.unwrap();
    group.sweep(Duration::from_secs(3600));
    let second = group.engine_for(Some(&request)).wait().await.unwrap();
    assert_eq!(first.as_ptr(), Arc::as_ptr(&second));
}

#[tokio::test]
async fn with_many_modules_only_used_ones_have_an_instance() {
    let _many: Vec<_> = (0..32)
        .map(|_| compiled(&module(HELLO)).0.group.new_engine())
        .collect();
    let engine = Engine::new();
    let module = &module(HELLO);
    let source = |revision| [Source { module, revision }];
    let old = engine.compile("default", &source(1), None).unwrap();
    let used = old.get("test").unwrap();
    assert_eq!(used.0.group.engine_count(), 0);
    assert_eq!(call_handler(&used).await.unwrap(), "fine");
    let new = engine.compile("default", &source(2), Some(&old)).unwrap();
    let changed = new.get("test").unwrap();
    assert_eq!(changed.0.group.engine_count(), 1);
    changed.0.group.sweep(Duration::from_secs(60));
    assert_eq!(changed.0.group.engine_count(), 0);
    assert_eq!(call_handler(&changed).await.unwrap(), "fine");
}

#[test]
fn a_module_that_does_not_fit_into_its_memory_is_an_error() {
    let functions = "(a) => [a, 'text'],".repeat(4000);
    let mut module = module(format!("export const all = [{functions}];"));
    for kib in [0, 1, 64, 300, 600] {
        module.limits.memory = Some(Size::kib(kib));
        let error = JsModule::from_resources("test", std::slice::from_ref(&module)).unwrap_err();
        assert!(error.to_string().contains("`memory`"), "{kib}: {error}");
    }
}

#[tokio::test]
async fn later_hooks_of_a_per_request_engine_wait_for_their_turn() {
    let mut module =
        module("export const requestModifier = () => {}, responseModifier = () => {};");
    module.isolation = Isolation::Request;
    let module = compiled(&module);
    let exchange = exchange();
    let request = Request::new(Body::empty());
    assert!(module.request_modifier(&exchange, request).await.is_ok());

    pacing::enable();
    pacing::charge(pacing::MIN_BUDGET);
    let mut modified = pin!(module.response_modifier(&exchange, Response::new(Body::empty())));
    assert!(modified.as_mut().now_or_never().is_none());
    assert!(modified.await.is_ok());
}

#[tokio::test]
async fn the_engine_that_replaces_a_slow_one_expects_slow_entries() {
    for is_swept in [false, true] {
        let mut module = module("export const requestHandler = () => { for (;;); };");
        module.limits.cpu = Some(dgate_core::units::Duration::from_millis(20));
        let module = compiled(&module);
        let group = &module.0.group;
        let first = group.first_engine().wait().await.unwrap();
        assert!(!first.queue.expects_slow_entry());

        assert!(call_handler(&module).await.is_err());
        assert!(first.is_retired());
        drop(first);
        if is_swept {
            group.sweep(Duration::ZERO);
        }
        // Another pool must not take the retired engine, and with it the knowledge that it is slow.
        let other = group.engine_for_thread(0).wait().await.unwrap();
        assert!(!other.queue.expects_slow_entry());
        let second = group.first_engine().wait().await.unwrap();
        assert!(!second.is_retired());
        assert!(second.queue.expects_slow_entry());
    }
}
