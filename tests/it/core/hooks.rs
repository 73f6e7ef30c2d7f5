//! Tests of the five hooks of `dgate-core` in stacks of several modules: their order, early
//! responses, and errors.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use dgate_core::hook::{
    ErrorHandlerLayer, FetchUpstreamLayer, RequestHandlerLayer, RequestModifierLayer,
    ResponseModifierLayer,
};
use dgate_core::layer::{RetryConfig, RetryLayer};
use dgate_core::{
    Body, BoxError, Error, ErrorKind, Exchange, Flow, Guard, HookLayer, HookSet, Hooks, Interrupt,
    Pipeline, Plugin, Request, Response, Setup, Target, Upstream, plugin,
};
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use http::request::Parts;
use http_body_util::BodyExt;
use tower::ServiceExt;

type Log = Arc<Mutex<Vec<String>>>;

/// A module that logs its calls. It implements the hooks in `actions`, each with the given action.
#[derive(Clone)]
struct Module {
    name: &'static str,
    actions: Vec<(HookSet, HookAction)>,
    log: Log,
}

#[derive(Clone, Copy)]
enum HookAction {
    /// Continues. A request handler responds, and an error handler passes the error on.
    Pass,
    /// Responds with the module's name.
    Respond,
    /// Fails.
    Fail,
    /// Chooses a target.
    Pick(std::net::SocketAddr),
    /// Replaces the request with a new one.
    Replace,
}

use HookAction::{Fail, Pass, Pick, Replace, Respond};

const REQUEST: HookSet = HookSet::REQUEST_MODIFIER;
const RESPONSE: HookSet = HookSet::RESPONSE_MODIFIER;
const FETCH: HookSet = HookSet::FETCH_UPSTREAM;
const HANDLER: HookSet = HookSet::REQUEST_HANDLER;
const ERROR: HookSet = HookSet::ERROR_HANDLER;

impl Module {
    /// Logs the call as `NAME.WHAT`, and returns the action for this hook. `WHAT` is `request`,
    /// `response`, `handler`, `fetchN` for attempt N (from 0), or `error(CODE ATTEMPTS)`.
    fn act(&self, point: HookSet, what: &str) -> HookAction {
        let mut log = self.log.lock().unwrap();
        log.push(format!("{}.{what}", self.name));
        let (_, action) = self
            .actions
            .iter()
            .find(|(hook, _)| *hook == point)
            .unwrap();
        *action
    }

    fn response_with_name(&self) -> Response {
        Response::new(Body::from(self.name))
    }

    /// Ends the hook early, with a response or an error.
    fn interrupt<T>(&self, action: HookAction) -> Flow<T> {
        match action {
            Respond => Err(Interrupt::reply(self.response_with_name())),
            _ => Err(std::io::Error::other("broken on purpose").into()),
        }
    }
}

#[async_trait]
impl Hooks for Module {
    fn points(&self) -> HookSet {
        self.actions
            .iter()
            .fold(HookSet::NONE, |set, (point, _)| set | *point)
    }
    fn name(&self) -> &str {
        self.name
    }
    async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
        match self.act(REQUEST, "request") {
            Pass => Ok(req),
            Replace => Ok(Request::new(Body::from("another"))),
            action => self.interrupt(action),
        }
    }
    async fn fetch_upstream(&self, ctx: &Exchange, _: &Parts) -> Flow<Option<Target>> {
        match self.act(FETCH, &format!("fetch{}", ctx.attempt())) {
            Pass => Ok(None),
            Pick(addr) => Ok(Some(format!("http://{addr}").parse()?)),
            action => self.interrupt(action),
        }
    }
    async fn request_handler(&self, _: &Exchange, _: Request) -> Flow<Response> {
        match self.act(HANDLER, "handler") {
            Pass => Ok(self.response_with_name()),
            action => self.interrupt(action),
        }
    }
    async fn response_modifier(&self, _: &Exchange, res: Response) -> Flow<Response> {
        match self.act(RESPONSE, "response") {
            Pass => Ok(res),
            action => self.interrupt(action),
        }
    }
    async fn error_handler(&self, _: &Exchange, err: Error) -> Result<Response, Error> {
        let what = format!("error({} {})", err.code(), err.attempts());
        match self.act(ERROR, &what) {
            Respond => Ok(self.response_with_name()),
            Fail => Err(Error::new(ErrorKind::NotImplemented)),
            _ => Err(err),
        }
    }
}

/// Sends one request through the modules, which are given as name and actions, outermost first.
/// Returns the response body or the error, and the calls in the notation of [`Module::act`].
async fn run_modules(
    modules: &[(&'static str, &[(HookSet, HookAction)])],
    upstream: Upstream,
) -> (Result<String, Error>, String) {
    let log = Log::default();
    let mut stack = upstream.pipeline();
    for (name, actions) in modules.iter().rev() {
        let module = Module {
            name,
            actions: actions.to_vec(),
            log: log.clone(),
        };
        stack = stack.layer(HookLayer::new(module));
    }
    let result = match stack.oneshot(Request::new(Body::empty())).await {
        Ok(response) => {
            let body = response.into_body().collect().await.unwrap().to_bytes();
            Ok(String::from_utf8(body.to_vec()).unwrap())
        }
        Err(error) => Err(Error::classify(error)),
    };
    let log = log.lock().unwrap().join(" ");
    (result, log)
}

/// An upstream that responds with its name.
fn origin(name: &'static str) -> TestUpstream {
    TestUpstream::with(move |_| async move { Response::new(Body::from(name)) })
}

fn client_for(origin: &TestUpstream) -> Upstream {
    Upstream::builder().endpoint(origin.url()).build().unwrap()
}

/// Fails every request that reaches it with `no_endpoint`.
fn client_without_endpoints() -> Upstream {
    Upstream::builder().build().unwrap()
}

/// A module with both modifiers.
const MODIFIERS: &[(HookSet, HookAction)] = &[(REQUEST, Pass), (RESPONSE, Pass)];
/// A module with both modifiers and an error handler.
const MODIFIERS_AND_ERROR: &[(HookSet, HookAction)] =
    &[(REQUEST, Pass), (RESPONSE, Pass), (ERROR, Pass)];

#[tokio::test]
async fn nests_modules_like_layers() {
    let up = origin("up");
    let (result, order) = run_modules(
        &[
            ("a", MODIFIERS_AND_ERROR),
            ("b", MODIFIERS),
            ("c", MODIFIERS_AND_ERROR),
        ],
        client_for(&up),
    )
    .await;
    assert_eq!(result.unwrap(), "up");
    assert_eq!(
        order,
        "a.request b.request c.request c.response b.response a.response"
    );
}

#[tokio::test]
async fn runs_error_handlers_from_inside_out() {
    let (error, order) = run_modules(
        &[
            ("a", MODIFIERS_AND_ERROR),
            ("b", MODIFIERS_AND_ERROR),
            ("c", MODIFIERS_AND_ERROR),
        ],
        client_without_endpoints(),
    )
    .await;
    assert_eq!(error.unwrap_err().kind(), ErrorKind::NoEndpoint);
    let before_error_handlers = order.split(" c.error").next().unwrap();
    assert_eq!(before_error_handlers, "a.request b.request c.request");
    assert!(!order.contains("response"), "{order}");
    assert!(order.find("c.error") < order.find("b.error"));
    assert!(order.find("b.error") < order.find("a.error"));
}

#[tokio::test]
async fn skips_hooks_after_error_handler_responds() {
    let inner = &[(RESPONSE, Pass), (ERROR, Respond)];
    let (result, order) = run_modules(
        &[("a", MODIFIERS_AND_ERROR), ("b", inner), ("c", MODIFIERS)],
        client_without_endpoints(),
    )
    .await;
    assert_eq!(result.unwrap(), "b");
    assert!(
        order.starts_with("a.request c.request b.error(no_endpoint"),
        "{order}"
    );
    assert!(
        !order.contains("response") && !order.contains("a.error"),
        "{order}"
    );
}

#[tokio::test]
async fn passes_error_handler_failure_to_next_handler() {
    let (error, order) = run_modules(
        &[("a", &[(ERROR, Pass)]), ("b", &[(ERROR, Fail)])],
        client_without_endpoints(),
    )
    .await;
    assert_eq!(error.unwrap_err().kind(), ErrorKind::NotImplemented);
    assert!(order.contains("a.error(not_implemented"), "{order}");
}

#[tokio::test]
async fn passes_early_response_only_through_outer_modifiers() {
    let up = origin("up");
    let replying = &[(REQUEST, Respond), (RESPONSE, Pass), (ERROR, Pass)];
    let (result, order) = run_modules(
        &[
            ("a", MODIFIERS_AND_ERROR),
            ("b", replying),
            ("c", MODIFIERS_AND_ERROR),
        ],
        client_for(&up),
    )
    .await;
    assert_eq!(result.unwrap(), "b");
    assert_eq!(order, "a.request b.request a.response");
    assert_eq!(up.requests().len(), 0);
}

#[tokio::test]
async fn passes_modifier_error_to_own_handler() {
    for point in [REQUEST, RESPONSE] {
        let up = origin("up");
        let failing = &[(point, Fail), (ERROR, Respond)];
        let (result, order) = run_modules(
            &[("a", MODIFIERS_AND_ERROR), ("b", failing), ("c", &[])],
            client_for(&up),
        )
        .await;
        assert_eq!(result.unwrap(), "b");
        assert!(order.contains("b.error(module_error 0)"), "{order}");
        assert!(!order.contains("a.response"), "{order}");
    }
}

#[tokio::test]
async fn passes_modifier_error_to_outer_handler() {
    for point in [REQUEST, RESPONSE] {
        let up = origin("up");
        let (result, order) = run_modules(
            &[("a", &[(ERROR, Respond)]), ("b", &[(point, Fail)])],
            client_for(&up),
        )
        .await;
        assert_eq!(result.unwrap(), "a");
        assert!(order.ends_with("a.error(module_error 0)"), "{order}");
    }
}

#[tokio::test]
async fn fails_request_with_500_that_names_failed_module() {
    let up = origin("up");
    let (error, _) = run_modules(&[("guard", &[(REQUEST, Fail)])], client_for(&up)).await;
    let error = error.unwrap_err();
    assert_eq!(
        (error.kind(), error.status().as_u16()),
        (ErrorKind::Module, 500)
    );
    assert_eq!(error.detail(), "module `guard` failed in request_modifier");
    assert!(error.to_string().contains("broken on purpose"));
    assert_eq!(up.requests().len(), 0);
}

#[tokio::test]
async fn hides_outer_errors_from_inner_handlers() {
    // The error handler of the inner module does not see errors of the outer module's response
    // modifier.
    let up = origin("up");
    let outer = &[(RESPONSE, Fail)];
    let (error, order) =
        run_modules(&[("a", outer), ("b", &[(ERROR, Respond)])], client_for(&up)).await;
    assert_eq!(error.unwrap_err().kind(), ErrorKind::Module);
    assert_eq!(order, "a.response");
}

#[tokio::test]
async fn runs_outermost_request_handler_between_request_and_response_modifiers() {
    let up = origin("up");
    let handling = &[(REQUEST, Pass), (HANDLER, Pass), (RESPONSE, Pass)];
    let (result, order) = run_modules(
        &[("a", MODIFIERS), ("b", handling), ("c", handling)],
        client_for(&up),
    )
    .await;
    assert_eq!(result.unwrap(), "b");
    assert_eq!(order, "a.request b.request b.handler b.response a.response");
    assert_eq!(up.requests().len(), 0);
}

#[tokio::test]
async fn runs_request_handler_without_upstream() {
    let (result, _) = run_modules(&[("a", &[(HANDLER, Pass)])], client_without_endpoints()).await;
    assert_eq!(result.unwrap(), "a");
}

#[tokio::test]
async fn passes_request_handler_error_to_error_handlers() {
    let failing = &[(HANDLER, Fail), (ERROR, Pass)];
    let (error, order) = run_modules(
        &[("a", &[(ERROR, Pass)]), ("b", failing)],
        client_without_endpoints(),
    )
    .await;
    assert_eq!(
        error.unwrap_err().detail(),
        "module `b` failed in request_handler"
    );
    assert_eq!(
        order,
        "b.handler b.error(module_error 0) a.error(module_error 0)"
    );
}

#[tokio::test]
async fn uses_first_target_of_fetch_upstream() {
    let default = origin("default");
    let picked = origin("picked");
    let other = origin("other");
    let first = [(FETCH, Pass)];
    let second = [(FETCH, Pick(picked.addr()))];
    let third = [(FETCH, Pick(other.addr()))];
    let modules: [(_, &[_]); 3] = [("a", &first), ("b", &second), ("c", &third)];
    let (result, order) = run_modules(&modules, client_for(&default)).await;
    assert_eq!(result.unwrap(), "picked");
    assert_eq!(order, "a.fetch0 b.fetch0");
}

#[tokio::test]
async fn uses_endpoint_if_fetch_upstream_chooses_no_target() {
    let default = origin("default");
    let (result, _) = run_modules(&[("a", &[(FETCH, Pass)])], client_for(&default)).await;
    assert_eq!(result.unwrap(), "default");
}

#[tokio::test]
async fn lets_fetch_upstream_respond() {
    let default = origin("default");
    let (result, _) = run_modules(&[("a", &[(FETCH, Respond)])], client_for(&default)).await;
    assert_eq!(result.unwrap(), "a");
}

#[tokio::test]
async fn runs_fetch_upstream_for_each_attempt() {
    let closed = ClosedPort::new();
    let retry: RetryConfig = serde_json::from_str(r#"{"backoff": {"base": "1ms"}}"#).unwrap();
    let upstream = Upstream::builder()
        .endpoint(format!("http://{}", closed.addr()))
        .retry(retry);
    let module = [(FETCH, Pass), (RESPONSE, Pass), (ERROR, Pass)];
    let (error, order) = run_modules(&[("a", &module)], upstream.build().unwrap()).await;
    // By default, two retries follow the first attempt.
    assert_eq!(error.unwrap_err().attempts(), 3);
    assert_eq!(
        order,
        "a.fetch0 a.fetch1 a.fetch2 a.error(upstream_connect_failed 3)"
    );
}

#[tokio::test]
async fn runs_fetch_upstream_layer_for_each_retry() {
    let closed = ClosedPort::new();
    let origin = origin("good");
    let bad = closed.addr();
    let good = origin.addr();
    let stack = Pipeline::builder()
        .layer(RetryLayer::new(RetryConfig::default().attempts(1)))
        .layer(FetchUpstreamLayer::from_fn(
            move |ctx: Exchange, _| async move {
                let addr = if ctx.attempt() == 0 { bad } else { good };
                Ok(Some(format!("http://{addr}").parse()?))
            },
        ))
        .service(client_without_endpoints());
    let response = stack.oneshot(Request::new(Body::empty())).await.unwrap();
    assert_eq!(
        response.into_body().collect().await.unwrap().to_bytes(),
        "good"
    );
}

#[tokio::test]
async fn keeps_exchange_of_replaced_request() {
    let seen_ids = Log::default();
    let record_id = |log: &Log| {
        let log = log.clone();
        RequestModifierLayer::from_fn(move |ctx: Exchange, req: Request| {
            log.lock().unwrap().push(ctx.id().to_owned());
            async move { Ok(req) }
        })
    };
    let replacing_module = Module {
        name: "r",
        actions: vec![(REQUEST, Replace)],
        log: Log::default(),
    };
    let replacing_layer =
        RequestModifierLayer::from_fn(|_, _| async { Ok(Request::new(Body::empty())) });
    let stack = Pipeline::builder()
        .layer(record_id(&seen_ids))
        .layer(HookLayer::new(replacing_module))
        .layer(record_id(&seen_ids))
        .layer(replacing_layer)
        .service(Pipeline::handler(|ctx: Exchange| async move {
            ctx.id().to_owned()
        }));
    let response = stack.oneshot(Request::new(Body::empty())).await.unwrap();
    let id = response.into_body().collect().await.unwrap().to_bytes();
    // The handler, after both replacements, has the id that both recorders have seen.
    assert_eq!(*seen_ids.lock().unwrap(), [id.clone(), id]);
}

/// A module that calls the four functions below as its hooks.
struct FourHooks;

#[async_trait]
impl Hooks for FourHooks {
    fn points(&self) -> HookSet {
        REQUEST | RESPONSE | FETCH | ERROR
    }
    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        mark_request(ctx.clone(), req).await
    }
    async fn response_modifier(&self, ctx: &Exchange, res: Response) -> Flow<Response> {
        stamp_response(ctx.clone(), res).await
    }
    async fn fetch_upstream(&self, ctx: &Exchange, head: &Parts) -> Flow<Option<Target>> {
        target_from_header(ctx.clone(), head.clone()).await
    }
    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        respond_with_code(ctx.clone(), err).await
    }
}

async fn mark_request(_: Exchange, mut req: Request) -> Flow<Request> {
    if req.uri().path() == "/fail" {
        return Err(BoxError::from("no").into());
    }
    req.headers_mut().insert("x-mark", "1".parse()?);
    Ok(req)
}

async fn stamp_response(_: Exchange, mut res: Response) -> Flow<Response> {
    res.headers_mut().insert("x-stamp", "1".parse()?);
    Ok(res)
}

async fn target_from_header(_: Exchange, head: Parts) -> Flow<Option<Target>> {
    let to = head.headers.get("x-to").and_then(|v| v.to_str().ok());
    Ok(to.map(str::parse).transpose()?)
}

async fn respond_with_code(_: Exchange, err: Error) -> Result<Response, Error> {
    Ok(Response::new(Body::from(err.code())))
}

#[tokio::test]
async fn function_layers_behave_like_module_hooks() {
    let default = TestUpstream::named("default");
    let picked = TestUpstream::named("picked");
    let module = client_for(&default)
        .pipeline()
        .layer(HookLayer::new(FourHooks));
    let layers = Pipeline::builder()
        .layer(ErrorHandlerLayer::from_fn(respond_with_code))
        .layer(RequestModifierLayer::from_fn(mark_request))
        .layer(ResponseModifierLayer::from_fn(stamp_response))
        .layer(FetchUpstreamLayer::from_fn(target_from_header))
        .service(client_for(&default));
    for (name, stack) in [("module", module), ("layers", layers)] {
        // The request, a part of the response body, and whether the response modifier runs.
        for (request, expected, is_stamped) in [
            (http::Request::get("/plain"), "default", true),
            (
                http::Request::get("/plain").header("x-to", picked.url()),
                "picked",
                true,
            ),
            (http::Request::get("/fail"), "module_error", false),
        ] {
            let request = request.body(Body::empty()).unwrap();
            let response = stack.clone().oneshot(request).await.unwrap();
            assert_eq!(
                response.headers().contains_key("x-stamp"),
                is_stamped,
                "{name}: {expected}"
            );
            let body = response.into_body().collect().await.unwrap().to_bytes();
            assert!(
                String::from_utf8_lossy(&body).contains(expected),
                "{name}: {body:?}"
            );
        }
    }

    // Each stack has forwarded two requests, after its request modifier.
    let forwarded = [default.requests(), picked.requests()].concat();
    assert_eq!(forwarded.len(), 4);
    for request in &forwarded {
        assert_eq!(request.header("x-mark"), Some("1"));
    }
}

#[tokio::test]
async fn builds_request_handler_layer_from_function() {
    let handler = Pipeline::builder()
        .layer(RequestHandlerLayer::from_fn(|_, _| async {
            Ok(Response::new(Body::from("me")))
        }))
        .service(client_without_endpoints());
    assert!(handler.oneshot(Request::new(Body::empty())).await.is_ok());
}

/// A plugin whose guard acts as the header `x-case` says. The guard or the hook, whichever admits
/// the request, writes its name to `x-by`.
struct GuardWithHook;

#[plugin]
impl Plugin for GuardWithHook {
    const NAME: &'static str = "gate";
    type Config = ();
    fn new(_: (), _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }
    fn guard(&self, _: &Exchange, req: &mut Request) -> Flow<Guard> {
        match req.headers().get("x-case").map(|v| v.as_bytes()) {
            Some(b"reply") => Err(Interrupt::reply((http::StatusCode::IM_A_TEAPOT, "no"))),
            Some(b"fail") => Err(Error::new(ErrorKind::Forbidden).into()),
            Some(b"undecided") => Ok(Guard::Undecided),
            Some(b"panic") => panic!("the guard panics on purpose"),
            _ => {
                req.headers_mut().insert("x-by", "guard".parse()?);
                Ok(Guard::Passed)
            }
        }
    }
    async fn request_modifier(&self, _: &Exchange, mut req: Request) -> Flow<Request> {
        tokio::task::yield_now().await;
        req.headers_mut().insert("x-by", "hook".parse()?);
        Ok(req)
    }
}

#[tokio::test]
async fn runs_hook_only_if_guard_is_undecided() {
    let echo_decider = |req: Request| async move {
        let by = req.headers()["x-by"].clone();
        let mut response = Response::new(Body::empty());
        response.headers_mut().insert("x-by", by);
        Ok::<_, BoxError>(response)
    };
    let stack = Pipeline::builder()
        .layer(HookLayer::plugin(GuardWithHook))
        .service(tower::service_fn(echo_decider));

    // The header `x-case`, and the status with who has decided, or the error.
    for (case, expected) in [
        ("pass", Ok((200, Some("guard")))),
        ("undecided", Ok((200, Some("hook")))),
        ("reply", Ok((418, None))),
        ("fail", Err(ErrorKind::Forbidden)),
        ("panic", Err(ErrorKind::Internal)),
    ] {
        let request = http::Request::get("/").header("x-case", case);
        let reply = stack.clone().oneshot(request.body(Body::empty()).unwrap());
        let reply = reply.await.map_err(|error| Error::classify(error).kind());
        let decider =
            |res: &Response| Some(res.headers().get("x-by")?.to_str().unwrap().to_owned());
        let actual = reply.map(|res| (res.status().as_u16(), decider(&res)));
        let expected = expected.map(|(status, by)| (status, by.map(str::to_owned)));
        assert_eq!(actual, expected, "{case}");
    }
}

/// If an undecided guard counted as passed, a plugin without a hook would admit every request.
#[tokio::test]
async fn requires_decision_from_guard_without_hook() {
    struct NeverDecides;
    #[plugin]
    impl Plugin for NeverDecides {
        const NAME: &'static str = "lazy";
        type Config = ();
        fn new(_: (), _: &Setup) -> Result<Self, BoxError> {
            Ok(Self)
        }
        fn guard(&self, _: &Exchange, _: &mut Request) -> Flow<Guard> {
            Ok(Guard::Undecided)
        }
    }
    let stack = Pipeline::builder()
        .layer(HookLayer::plugin(NeverDecides))
        .service(Pipeline::handler(|_: Exchange| async { "in" }));
    let result = stack.oneshot(Request::new(Body::empty())).await;
    assert_eq!(Error::classify(result.unwrap_err()).status(), 500);
}

/// A body whose length is unknown.
fn as_stream(text: &'static str) -> Body {
    Body::from_stream(Body::from(text).into_data_stream())
}

#[tokio::test]
async fn drops_stale_content_length_when_modifier_streams_body() {
    // The `Content-Length` that the modifier sets, if any, and the one in the response.
    for (own_length, expected) in [(None, None), (Some(6), Some("6"))] {
        let modifier = ResponseModifierLayer::from_fn(move |_, mut res: Response| async move {
            if let Some(length) = own_length {
                res.headers_mut().insert("content-length", length.into());
            }
            Ok(res.map(|_| as_stream("longer")))
        });
        let page = Pipeline::handler(|_: Exchange| async { ([("content-length", "3")], "old") });
        let stack = Pipeline::builder().layer(modifier).service(page);
        let response = stack.oneshot(Request::default()).await.unwrap();
        let length = response.headers().get("content-length");
        assert_eq!(length.map(|value| value.to_str().unwrap()), expected);
    }
}

#[tokio::test]
async fn blames_hook_only_for_its_own_body_limit() {
    // The body has 8 bytes, so it exceeds whichever limit is 4. Exceeding the route's limit is the
    // client's fault (413), and exceeding the hook's own limit is a module error (500).
    for (route_limit, own_limit, status) in [(4, 100, 413), (100, 4, 500)] {
        let reader = RequestModifierLayer::from_fn(move |_, req: Request| async move {
            let bytes = axum::body::to_bytes(req.into_body(), own_limit).await?;
            Ok(Request::new(bytes.into()))
        });
        let stack = Pipeline::builder()
            .layer(dgate_core::layer::BodyLimitLayer::new(route_limit))
            .layer(reader)
            .service(Pipeline::handler(|_: Exchange| async { "ok" }));
        let result = stack.oneshot(Request::new(as_stream("too long"))).await;
        assert_eq!(Error::classify(result.unwrap_err()).status(), status);
    }
}
