//! Checks that promises created or awaited by native code follow ECMAScript semantics.

use super::{call_handler, compiled, module};

async fn result(body: &str) -> Result<String, dgate_core::Error> {
    let source = format!(
        "import {{ sleep }} from 'dgate';
        export const requestHandler = () => {{ {body} }};"
    );
    call_handler(&compiled(&module(source))).await
}

#[tokio::test]
async fn a_getter_of_then_can_read_another_body() {
    let body = r#"
        let inner;
        Object.defineProperty(Object.prototype, "then", { configurable: true, get() {
            delete Object.prototype.then;
            inner = new Response("[2]").json();
        } });
        const outer = new Response("[1]").json();
        return Promise.all([outer, inner]);"#;
    assert_eq!(result(body).await.unwrap(), "[[1],[2]]");
}

#[tokio::test]
async fn body_promises_preserve_microtask_order() {
    let body = r#"
        const order = [];
        Promise.resolve().then(() => order.push(1));
        new Response("2").json().then((value) => order.push(value));
        new Response("{").json().catch(() => order.push(3));
        Promise.resolve().then(() => order.push(4));
        return sleep(1).then(() => order);"#;
    assert_eq!(result(body).await.unwrap(), "[1,2,3,4]");
}

#[tokio::test]
async fn a_hook_can_return_a_subclass_with_its_own_then() {
    let body = r#"
        class Lazy extends Promise { then(resolve) { sleep(1).then(() => resolve("lazy")); } }
        return new Lazy(() => {});"#;
    assert_eq!(result(body).await.unwrap(), "lazy");
}

#[tokio::test]
async fn a_late_rejection_fails_the_hook_even_if_it_has_a_handler() {
    let body = r#"
        const failing = sleep(1).then(() => { throw new Error("late"); });
        failing.catch(() => {});
        return failing;"#;
    let error = result(body).await.unwrap_err();
    assert_eq!(error.kind(), dgate_core::ErrorKind::Module);
}

#[tokio::test]
async fn a_replaced_constructor_makes_the_gateway_call_then() {
    let body = r#"
        Promise.prototype.constructor = class extends Promise {};
        const promise = sleep(1);
        promise.then = (resolve) => resolve("own then");
        return promise;"#;
    assert_eq!(result(body).await.unwrap(), "own then");
}

#[tokio::test]
async fn reading_a_body_calls_no_getter_of_constructor() {
    let body = r#"
        Object.defineProperty(Promise.prototype, "constructor", { get() { throw new Error("called"); } });
        new Response("1").text();
        return "not called";"#;
    assert_eq!(result(body).await.unwrap(), "not called");
}
