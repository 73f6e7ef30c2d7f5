//! Every `dgate/*` API gives the same results in a module that is a layer and in a configured one.

use super::forms::{Entry, Form, RouteCase, Step, assert_cases};
use super::plugins::entry;
use dgate::PipelineLayer;
use dgate::js::JsModule;
use dgate_plugin_rate_limit::RateLimitLayer;
use serde_json::{Value, from_value, json};
use std::collections::BTreeSet;

struct ApiCase {
    name: &'static str,
    /// The module imports this API as `api`.
    api: &'static str,
    /// The body of the request handler.
    handler: &'static str,
    steps: &'static [Step],
    /// `None` if the steps are the same after a restart.
    steps_after_restart: Option<&'static [Step]>,
}

const CASES: &[ApiCase] = &[
    ApiCase {
        name: "dgate",
        api: "dgate",
        handler: "throw new api.HttpError(403, { detail: `no ${ctx.env.TOKEN.length}` });",
        steps: &[("GET /dgate/a", "no 14")],
        steps_after_restart: None,
    },
    ApiCase {
        name: "state",
        api: "dgate/state",
        handler: "return new Response(`visit ${await api.collection('visits').increment('all')} ${api.isPersistent()}`);",
        steps: &[("GET /state/a", "visit 1 true")],
        steps_after_restart: Some(&[
            ("GET /state/a", "visit 2 true"),
            (
                "ADMIN GET /api/v1/document/default/visits/all",
                "http/1.1 200",
            ),
        ]),
    },
    ApiCase {
        name: "memo",
        api: "dgate/cache",
        handler: "return new Response(`count ${await api.increment('all')}`);",
        steps: &[("GET /memo/a", "count 1"), ("GET /memo/a", "count 2")],
        steps_after_restart: None,
    },
    ApiCase {
        name: "events",
        api: "dgate/events",
        handler: "return api.eventStream([{ data: 'hello' }]);",
        steps: &[("GET /events/a", "data: hello")],
        steps_after_restart: None,
    },
    ApiCase {
        name: "metrics",
        api: "dgate/metrics",
        handler: "api.count('orders_total'); return new Response('counted');",
        steps: &[
            ("GET /metrics/a", "counted"),
            ("ADMIN GET /metrics", "orders_total{"),
        ],
        steps_after_restart: None,
    },
    ApiCase {
        name: "conditions",
        api: "dgate/conditions",
        handler: "api.raise('stock', { summary: 'out of tea' }); return new Response('raised');",
        steps: &[
            ("GET /conditions/a", "raised"),
            ("ADMIN GET /api/v1/status", "out of tea"),
        ],
        steps_after_restart: None,
    },
    ApiCase {
        name: "usage",
        api: "dgate/usage",
        handler: "const [quota] = await api.quotas({ source: 'declared', name: 'ann' }); return new Response(`${quota.limit} a ${quota.period}`);",
        steps: &[("GET /usage/a", "500 a month")],
        steps_after_restart: None,
    },
    ApiCase {
        name: "values",
        api: "dgate/values",
        handler: "return new Response(`${api.parseSize('1KiB')} bytes`);",
        steps: &[("GET /values/a", "1024 bytes")],
        steps_after_restart: None,
    },
    ApiCase {
        name: "secrets",
        api: "dgate/secrets",
        handler: "return new Response(await api.get('token'));",
        steps: &[("GET /secrets/a", "only-for-tests")],
        steps_after_restart: None,
    },
    ApiCase {
        name: "crypto",
        api: "dgate/crypto",
        handler: "return new Response(api.createHash('sha256').update('abc').digest('hex'));",
        steps: &[("GET /crypto/a", "ba7816bf8f01cfea")],
        steps_after_restart: None,
    },
];

impl ApiCase {
    fn module(&self) -> Value {
        let Self { api, handler, .. } = self;
        json!({
            "name": self.name,
            "source": format!("import * as api from '{api}'; export async function requestHandler(ctx) {{ {handler} }}"),
            "env": {"TOKEN": {"secret": "token"}},
            "permissions": {"secrets": ["token"], "usage": ["declared"]},
        })
    }

    fn route(&'static self) -> RouteCase {
        let module = Entry {
            configured: json!({"name": format!("module/{}", self.name)}),
            layer: Box::new(|| {
                let module = JsModule::compile(self.name, &[from_value(self.module()).unwrap()]);
                PipelineLayer::new(module.unwrap())
            }),
        };
        RouteCase::new(self.name, vec![module], self.steps)
            .after_restart(self.steps_after_restart.unwrap_or(self.steps))
            .without_service()
    }
}

async fn assert_all_apis(form: Form) {
    let quota = entry::<RateLimitLayer>(
        json!({"limit": 500, "period": "month", "by": "consumer", "zone": "plan"}),
    );
    let mut cases = Vec::from_iter(CASES.iter().map(ApiCase::route));
    cases.push(RouteCase::new("quota", vec![quota], &[]));
    let mut resources = json!({
        "collections": [{"name": "visits"}],
        "consumers": [{"name": "ann"}],
        "secrets": [{"name": "token", "data": "only-for-tests"}],
    });
    if let Form::Configured | Form::Listed = form {
        resources["modules"] = CASES.iter().map(ApiCase::module).collect();
    }
    assert_cases(form, &cases, &resources).await;
}

#[test]
fn every_module_api_has_a_case() {
    let lines = dgate::js::TYPES.lines();
    let declared =
        lines.filter_map(|line| line.strip_prefix("declare module \"")?.split('"').next());
    // Only test files can import `dgate/test`.
    let apis = declared.filter(|name| name.starts_with("dgate") && *name != "dgate/test");

    let covered = CASES.iter().map(|case| case.api);
    assert_eq!(BTreeSet::from_iter(covered), BTreeSet::from_iter(apis));
}

#[tokio::test]
async fn configured_modules_pass_all_cases() {
    assert_all_apis(Form::Configured).await;
}

#[tokio::test]
async fn modules_listed_in_code_pass_all_cases() {
    assert_all_apis(Form::Listed).await;
}

#[tokio::test]
async fn modules_as_layers_pass_all_cases() {
    assert_all_apis(Form::Layers).await;
}
