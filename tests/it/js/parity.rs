//! Compares native plugins with equivalent TypeScript modules. One table of cases runs with each
//! of them, and with both in one stack.
//!
//! All of them record their calls in `ctx.state`.

use super::compile_alone;
use dgate::{
    Body, BoxError, Error, ErrorKind, Exchange, Flow, HookLayer, Interrupt, Pipeline, Plugin,
    Request, Response, Setup, Target, Upstream, plugin,
};
use dgate_model::resource::{Language, Module, Permissions};
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use http::request::Parts;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tower::ServiceExt;

/// What the plugin or the equivalent module does at each hook. `None` does nothing.
#[derive(Clone, serde::Deserialize, schemars::JsonSchema)]
struct HookActions {
    name: String,
    /// `fail`, `respond`, `header` (appends `x-by`) or `replace`.
    request: Option<String>,
    /// `fail`, or the URL for each attempt, separated by spaces. The last URL repeats.
    fetch: Option<String>,
    /// `fail` or `respond`.
    handler: Option<String>,
    /// `fail`, `header` (appends `x-seen` and sets 201) or `replace`.
    response: Option<String>,
    /// `fail` or `respond`.
    error: Option<String>,
}

impl HookActions {
    /// Appends `NAME.what` to the log in the exchange's state.
    fn log_call(&self, ctx: &Exchange, what: &str) {
        let mut state = ctx.state();
        let log = state.entry("log").or_insert_with(|| json!([]));
        let log = log.as_array_mut().unwrap();
        log.push(format!("{}.{what}", self.name).into());
    }

    /// A 202 response whose body is the layer's name.
    fn own_response(&self) -> Response {
        let mut response = Response::new(Body::from(self.name.clone()));
        *response.status_mut() = http::StatusCode::ACCEPTED;
        response
    }

    fn fail<T>(&self) -> Flow<T> {
        Err(std::io::Error::other("broken on purpose").into())
    }

    fn request(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        self.log_call(ctx, "request");
        match self.request.as_deref() {
            Some("fail") => self.fail(),
            Some("respond") => Err(Interrupt::reply(self.own_response())),
            Some("header") => {
                let value = self.name.parse()?;
                req.headers_mut().append("x-by", value);
                Ok(req)
            }
            Some("replace") => {
                let replacement = http::Request::post("/replaced?q=1").header("x-by", &self.name);
                Ok(replacement.body(Body::from("another"))?)
            }
            _ => Ok(req),
        }
    }

    fn fetch(&self, ctx: &Exchange) -> Flow<Option<Target>> {
        self.log_call(ctx, &format!("fetch{}", ctx.attempt()));
        match self.fetch.as_deref() {
            Some("fail") => self.fail(),
            Some(urls) => {
                let urls: Vec<_> = urls.split(' ').collect();
                let index = (ctx.attempt() as usize).min(urls.len() - 1);
                Ok(Some(urls[index].parse()?))
            }
            None => Ok(None),
        }
    }

    fn response(&self, ctx: &Exchange, mut res: Response) -> Flow<Response> {
        self.log_call(ctx, "response");
        match self.response.as_deref() {
            Some("fail") => self.fail(),
            Some("header") => {
                let value = self.name.parse()?;
                res.headers_mut().append("x-seen", value);
                *res.status_mut() = http::StatusCode::CREATED;
                Ok(res)
            }
            Some("replace") => Ok(self.own_response()),
            _ => Ok(res),
        }
    }

    fn error(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        self.log_call(ctx, &format!("error({} {})", err.code(), err.attempts()));
        match self.error.as_deref() {
            Some("fail") => Err(Error::new(ErrorKind::Module)),
            Some("respond") => Ok(self.own_response()),
            _ => Err(err),
        }
    }
}

/// All hooks except the request handler.
struct PluginWithoutHandler(HookActions);

/// All hooks.
struct PluginWithHandler(HookActions);

#[plugin]
impl Plugin for PluginWithoutHandler {
    const NAME: &'static str = "passing";
    type Config = HookActions;
    fn new(actions: HookActions, _: &Setup) -> Result<Self, BoxError> {
        Ok(Self(actions))
    }
    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        self.0.request(ctx, req)
    }
    async fn fetch_upstream(&self, ctx: &Exchange, _: &Parts) -> Flow<Option<Target>> {
        self.0.fetch(ctx)
    }
    async fn response_modifier(&self, ctx: &Exchange, res: Response) -> Flow<Response> {
        self.0.response(ctx, res)
    }
    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        self.0.error(ctx, err)
    }
}

#[plugin]
impl Plugin for PluginWithHandler {
    const NAME: &'static str = "handling";
    type Config = HookActions;
    fn new(actions: HookActions, _: &Setup) -> Result<Self, BoxError> {
        Ok(Self(actions))
    }
    async fn request_modifier(&self, ctx: &Exchange, req: Request) -> Flow<Request> {
        self.0.request(ctx, req)
    }
    async fn fetch_upstream(&self, ctx: &Exchange, _: &Parts) -> Flow<Option<Target>> {
        self.0.fetch(ctx)
    }
    async fn request_handler(&self, ctx: &Exchange, _: Request) -> Flow<Response> {
        self.0.log_call(ctx, "handler");
        match self.0.handler.as_deref() {
            Some("fail") => self.0.fail(),
            _ => Ok(self.0.own_response()),
        }
    }
    async fn response_modifier(&self, ctx: &Exchange, res: Response) -> Flow<Response> {
        self.0.response(ctx, res)
    }
    async fn error_handler(&self, ctx: &Exchange, err: Error) -> Result<Response, Error> {
        self.0.error(ctx, err)
    }
}

/// The module that is equivalent to both plugins. `const actions = …` is prepended to it.
const EQUIVALENT_MODULE: &str = r#"
type Hook = "request" | "fetch" | "handler" | "response" | "error";
const { name } = actions;
const ownResponse = () => new Response(name, { status: 202 });
function logAndGetAction(ctx: any, hook: Hook, what: string = hook): string | undefined {
    (ctx.state.log ??= []).push(`${name}.${what}`);
    if (actions[hook] === "fail") throw new Error("broken on purpose");
    return actions[hook];
}
export async function requestModifier(ctx) {
    switch (logAndGetAction(ctx, "request")) {
        case "respond": return ownResponse();
        case "header": ctx.request.headers.append("x-by", name); break;
        case "replace": return new Request(new URL("/replaced?q=1", ctx.url), { method: "POST", body: "another", headers: { "x-by": name } });
    }
}
export function fetchUpstream(ctx) {
    const urls = logAndGetAction(ctx, "fetch", `fetch${ctx.attempt}`)?.split(" ");
    return urls?.[Math.min(ctx.attempt, urls.length - 1)];
}
export async function responseModifier(ctx) {
    switch (logAndGetAction(ctx, "response")) {
        case "header": ctx.response.headers.append("x-seen", name); ctx.response.status = 201; break;
        case "replace": return ownResponse();
    }
}
export function errorHandler(ctx, error) {
    if (logAndGetAction(ctx, "error", `error(${error.code} ${error.attempts})`) === "respond") return ownResponse();
}
"#;

/// Appended to [`EQUIVALENT_MODULE`] if the actions include `handler`.
const HANDLER: &str = r#"
export async function requestHandler(ctx) {
    await null;
    logAndGetAction(ctx, "handler");
    return ownResponse();
}
"#;

#[derive(Clone, Copy, Debug, PartialEq)]
enum LayerKind {
    Native,
    JavaScript,
}

/// The layer that performs these actions, as a native plugin or as a module.
fn layer(actions: &Value, kind: LayerKind) -> HookLayer {
    let has_handler = actions.get("handler").is_some();
    match kind {
        LayerKind::Native => {
            let actions: HookActions = serde_json::from_value(actions.clone()).unwrap();
            if has_handler {
                HookLayer::plugin(PluginWithHandler(actions))
            } else {
                HookLayer::plugin(PluginWithoutHandler(actions))
            }
        }
        LayerKind::JavaScript => {
            let handler = if has_handler { HANDLER } else { "" };
            let source = format!("const actions: any = {actions};{EQUIVALENT_MODULE}{handler}");
            let mut module = Module::new("default", "twin", Language::TypeScript, source);
            module.permissions = Permissions::default();
            module.permissions.net = Some(vec!["127.0.0.1".to_owned()]);
            HookLayer::new(compile_alone(&module))
        }
    }
}

/// The upstream at the end of the stack.
#[derive(Clone, Copy, PartialEq)]
enum StackEnd {
    Echo,
    /// A closed port, on which all three attempts fail.
    Closed,
}

struct ParityCase {
    name: &'static str,
    /// Outermost first.
    stack: Vec<Value>,
    end: StackEnd,
    /// The status and `BODY seen=X_SEEN_HEADERS`, or the error code and the number of attempts.
    expected: Result<(u16, &'static str), (&'static str, u32)>,
    /// The hook calls in order, each as `LAYER.HOOK`. `fetch0` is `fetchUpstream` for attempt 0.
    log: &'static str,
    /// Number of requests that reach the upstream.
    upstream_requests: usize,
}

/// `a`, `b` and `c` are layers that only log their calls, until `with_action` gives them an action.
fn cases(working_url: &str, closed_url: &str) -> Vec<ParityCase> {
    let a = json!({"name": "a"});
    let b = json!({"name": "b"});
    let c = json!({"name": "c"});
    let with_action = |module: &Value, hook: &str, action: &str| {
        let mut module = module.clone();
        module[hook] = action.into();
        module
    };
    let unchanged_echo = "GET / by= body=hello seen=";
    let full_log =
        "a.request b.request c.request a.fetch0 b.fetch0 c.fetch0 c.response b.response a.response";
    vec![
        ParityCase {
            name: "run request hooks inwards and response hooks outwards",
            stack: vec![a.clone(), b.clone(), c.clone()],
            end: StackEnd::Echo,
            expected: Ok((200, unchanged_echo)),
            log: full_log,
            upstream_requests: 1,
        },
        ParityCase {
            name: "change the request in order",
            stack: vec![
                with_action(&a, "request", "header"),
                with_action(&b, "request", "header"),
            ],
            end: StackEnd::Echo,
            expected: Ok((200, "GET / by=a,b body=hello seen=")),
            log: "a.request b.request a.fetch0 b.fetch0 b.response a.response",
            upstream_requests: 1,
        },
        ParityCase {
            name: "change the response from the inside out",
            stack: vec![
                with_action(&a, "response", "header"),
                with_action(&b, "response", "header"),
            ],
            end: StackEnd::Echo,
            expected: Ok((201, "GET / by= body=hello seen=b,a")),
            log: "a.request b.request a.fetch0 b.fetch0 b.response a.response",
            upstream_requests: 1,
        },
        ParityCase {
            name: "replace the request",
            stack: vec![
                with_action(&a, "request", "replace"),
                with_action(&b, "request", "header"),
            ],
            end: StackEnd::Echo,
            expected: Ok((200, "POST /replaced?q=1 by=a,b body=another seen=")),
            log: "a.request b.request a.fetch0 b.fetch0 b.response a.response",
            upstream_requests: 1,
        },
        ParityCase {
            name: "replace the response",
            stack: vec![
                with_action(&a, "response", "header"),
                with_action(&b, "response", "replace"),
            ],
            end: StackEnd::Echo,
            expected: Ok((201, "b seen=a")),
            log: "a.request b.request a.fetch0 b.fetch0 b.response a.response",
            upstream_requests: 1,
        },
        ParityCase {
            name: "a request modifier responds: only outer response modifiers run",
            stack: vec![a.clone(), with_action(&b, "request", "respond"), c.clone()],
            end: StackEnd::Echo,
            expected: Ok((202, "b seen=")),
            log: "a.request b.request a.response",
            upstream_requests: 0,
        },
        ParityCase {
            name: "a request modifier fails: its own and the outer error handlers run",
            stack: vec![a.clone(), with_action(&b, "request", "fail"), c.clone()],
            end: StackEnd::Echo,
            expected: Err(("module_error", 0)),
            log: "a.request b.request b.error(module_error 0) a.error(module_error 0)",
            upstream_requests: 0,
        },
        ParityCase {
            name: "a fetchUpstream fails",
            stack: vec![a.clone(), with_action(&b, "fetch", "fail")],
            end: StackEnd::Echo,
            expected: Err(("module_error", 1)),
            log: "a.request b.request a.fetch0 b.fetch0 b.error(module_error 1) a.error(module_error 1)",
            upstream_requests: 0,
        },
        ParityCase {
            name: "a response modifier fails: inner error handlers do not run",
            stack: vec![a.clone(), with_action(&b, "response", "fail"), c.clone()],
            end: StackEnd::Echo,
            expected: Err(("module_error", 0)),
            log: "a.request b.request c.request a.fetch0 b.fetch0 c.fetch0 c.response b.response b.error(module_error 0) a.error(module_error 0)",
            upstream_requests: 1,
        },
        ParityCase {
            name: "an error handler fails: the next one out sees its error",
            stack: vec![
                a.clone(),
                with_action(&with_action(&b, "error", "fail"), "request", "fail"),
            ],
            end: StackEnd::Echo,
            expected: Err(("module_error", 0)),
            log: "a.request b.request b.error(module_error 0) a.error(module_error 0)",
            upstream_requests: 0,
        },
        ParityCase {
            name: "an error handler responds: no further hook runs",
            stack: vec![
                a.clone(),
                with_action(&b, "error", "respond"),
                with_action(&c, "request", "fail"),
            ],
            end: StackEnd::Echo,
            expected: Ok((202, "b seen=")),
            log: "a.request b.request c.request c.error(module_error 0) b.error(module_error 0)",
            upstream_requests: 0,
        },
        ParityCase {
            name: "network failures come to error handlers once, after the retries",
            stack: vec![a.clone(), b.clone()],
            end: StackEnd::Closed,
            expected: Err(("upstream_connect_failed", 3)),
            log: "a.request b.request a.fetch0 b.fetch0 a.fetch1 b.fetch1 a.fetch2 b.fetch2 b.error(upstream_connect_failed 3) a.error(upstream_connect_failed 3)",
            upstream_requests: 0,
        },
        ParityCase {
            name: "the first fetchUpstream that returns a target wins",
            stack: vec![
                a.clone(),
                with_action(&b, "fetch", working_url),
                with_action(&c, "fetch", closed_url),
            ],
            end: StackEnd::Closed,
            expected: Ok((200, unchanged_echo)),
            log: "a.request b.request c.request a.fetch0 b.fetch0 c.response b.response a.response",
            upstream_requests: 1,
        },
        ParityCase {
            name: "fetchUpstream moves the next attempt elsewhere",
            stack: vec![with_action(
                &a,
                "fetch",
                &format!("{closed_url} {closed_url} {working_url}"),
            )],
            end: StackEnd::Closed,
            expected: Ok((200, unchanged_echo)),
            log: "a.request a.fetch0 a.fetch1 a.fetch2 a.response",
            upstream_requests: 1,
        },
        ParityCase {
            name: "the first request handler responds in place of the upstream",
            stack: vec![
                a.clone(),
                with_action(&b, "handler", "respond"),
                with_action(&c, "handler", "respond"),
            ],
            end: StackEnd::Echo,
            expected: Ok((202, "b seen=")),
            log: "a.request b.request b.handler b.response a.response",
            upstream_requests: 0,
        },
        ParityCase {
            name: "a request handler fails",
            stack: vec![a.clone(), with_action(&b, "handler", "fail")],
            end: StackEnd::Echo,
            expected: Err(("module_error", 0)),
            log: "a.request b.request b.handler b.error(module_error 0) a.error(module_error 0)",
            upstream_requests: 0,
        },
    ]
}

/// Responds with the request's method, path, `X-By` headers and body.
fn echo_upstream() -> TestUpstream {
    TestUpstream::with(|req| async move {
        let by: Vec<_> = req.headers.get_all("x-by").iter().collect();
        let by: Vec<_> = by.iter().map(|v| v.to_str().unwrap()).collect();
        let body = String::from_utf8_lossy(&req.body);
        let text = format!(
            "{} {} by={} body={body}",
            req.method,
            req.path(),
            by.join(",")
        );
        http::Response::new(Body::from(text))
    })
}

/// Runs a case with layers that alternate between the two kinds. Returns the mismatches.
async fn run_case(
    case: &ParityCase,
    kinds: [LayerKind; 2],
    echo: &TestUpstream,
    closed: &str,
) -> Vec<String> {
    let before = echo.requests().len();
    let end = match case.end {
        StackEnd::Echo => Upstream::builder().endpoint(echo.url()),
        StackEnd::Closed => Upstream::builder().endpoint(closed),
    };
    let retry = serde_json::from_value(json!({"backoff": {"base": "1ms"}})).unwrap();
    let mut stack = end.retry(retry).build().unwrap().pipeline();
    for (index, actions) in case.stack.iter().enumerate().rev() {
        stack = stack.layer(layer(actions, kinds[index % 2]));
    }
    let request = http::Request::get("/").header("host", "h");
    let mut request = request.body(Body::from("hello")).unwrap();
    let exchange = Exchange::new(dgate::exchange::Client::default());
    exchange.attach(&mut request);

    let actual = match stack.oneshot(request).await {
        Ok(response) => {
            let (head, body) = response.into_parts();
            let seen: Vec<_> = head.headers.get_all("x-seen").iter().collect();
            let seen: Vec<_> = seen.iter().map(|v| v.to_str().unwrap()).collect();
            let body = body.collect().await.unwrap().to_bytes();
            let body = String::from_utf8_lossy(&body);
            Ok((
                head.status.as_u16(),
                format!("{body} seen={}", seen.join(",")),
            ))
        }
        Err(error) => {
            let error = Error::classify(error);
            Err((error.code(), error.attempts()))
        }
    };

    let expected = case
        .expected
        .map(|(status, text)| (status, text.to_owned()));
    let log: Vec<String> = serde_json::from_value(exchange.state()["log"].clone()).unwrap();
    let upstream_requests = echo.requests().len() - before;
    let mut mismatches = Vec::new();
    let label = format!("{} with {kinds:?}", case.name);
    if actual != expected {
        mismatches.push(format!("{label}: found {actual:?}, not {expected:?}"));
    }
    if log.join(" ") != case.log {
        mismatches.push(format!(
            "{label}: ran\n  {}, not\n  {}",
            log.join(" "),
            case.log
        ));
    }
    if upstream_requests != case.upstream_requests {
        mismatches.push(format!(
            "{label}: {upstream_requests} requests reached the upstream"
        ));
    }
    mismatches
}

#[tokio::test]
async fn modules_behave_like_native_plugins() {
    use LayerKind::{JavaScript, Native};
    let echo = echo_upstream();
    let closed_port = ClosedPort::new();
    let closed = format!("http://{}", closed_port.addr());
    let mut mismatches = Vec::new();
    for case in cases(&echo.url(), &closed) {
        for kinds in [
            [Native; 2],
            [JavaScript; 2],
            [Native, JavaScript],
            [JavaScript, Native],
        ] {
            mismatches.extend(run_case(&case, kinds, &echo, &closed).await);
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[tokio::test]
async fn fails_when_handler_returns_nothing() {
    let source = "export const requestHandler = () => {};";
    let module = Module::new("default", "m", Language::TypeScript, source);
    let stack = Pipeline::builder()
        .layer(HookLayer::new(compile_alone(&module)))
        .service(Upstream::builder().build().unwrap());
    let error = stack
        .oneshot(Request::new(Body::empty()))
        .await
        .unwrap_err();
    assert_eq!(Error::classify(error).kind(), ErrorKind::Module);
}
