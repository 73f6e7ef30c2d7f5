//! Tests of headers that modules set: how their values are encoded, and when `rate-limit` sees
//! them.

use super::{gateway, modules_bundle};
use dgate_tests::client::{exchange, get};
use dgate_tests::process::Process;
use dgate_tests::upstream::TestUpstream;
use serde_json::json;

/// Whether the raw head contains exactly this line.
fn has_line(head: &[u8], line: &[u8]) -> bool {
    head.split(|byte| *byte == b'\n')
        .any(|head_line| head_line.trim_ascii_end() == line)
}

#[tokio::test]
async fn encodes_only_non_latin_1_values_as_utf_8() {
    let source = "export function requestHandler(ctx) {
            const headers = new Headers([['x-pair', 'é ё']]);
            headers.set('x-set', 'отчёт.txt');
            headers.append('set-cookie', 'mood=😀');
            headers.set('x-lone-surrogate', '😀'.slice(1));
            headers.set('x-latin', 'é');
            headers.set('x-copied', ctx.request.headers.get('x-sent'));
            headers.set('x-longer', headers.get('x-set') + ' ж');
            return new Response(null, { headers: { ...Object.fromEntries(headers), 'x-object': '€' } });
        }
        export function responseModifier({ response: { headers } }) {
            headers.set('x-later', headers.get('x-set') === 'отчёт.txt');
            try { headers.set('x-broken', 'ё\\r\\nx: y'); } catch (error) { headers.set('x-error', error.name); }
        }";
    let gateway = gateway(&[("m", source, json!({}))], None);
    let request =
        b"GET /m/ HTTP/1.1\r\nhost: a\r\nconnection: close\r\nx-sent: \xd1\x91 \xff\r\n\r\n";
    let head = exchange(gateway.addr(), request).await;
    for line in [
        // A value with any character beyond Latin-1 is UTF-8, however it was set.
        "x-pair: é ё".as_bytes(),
        "x-set: отчёт.txt".as_bytes(),
        "set-cookie: mood=😀".as_bytes(),
        "x-lone-surrogate: \u{fffd}".as_bytes(),
        "x-longer: отчёт.txt ж".as_bytes(),
        "x-object: €".as_bytes(),
        // A Latin-1 value has one byte per character, and received bytes stay unchanged.
        b"x-latin: \xe9",
        b"x-copied: \xd1\x91 \xff",
        // A later hook reads the same string back, and a line break is still invalid.
        b"x-later: true",
        b"x-error: TypeError",
    ] {
        let missing = line.escape_ascii();
        assert!(has_line(&head, line), "{missing}: {}", head.escape_ascii());
    }
}

/// Serves a module that sets `X-Tenant` to the query, and then calls a service that allows one
/// request per tenant.
fn start_tenant_modules(upstream: &TestUpstream) -> Process {
    let source = "export function requestHandler(ctx) {
        ctx.request.headers.set('x-tenant', ctx.url.search);
        return ctx.next(ctx.request, { service: 'limited' });
    }";
    let limit = json!({"name": "rate-limit", "config": {"limit": 1, "window": "1h", "by": "header:X-Tenant"}});
    let mut resources = modules_bundle(&[("chooser", source, json!({}))], None);
    resources["services"] =
        json!([{"name": "limited", "urls": [upstream.url()], "plugins": [limit]}]);
    Process::start(json!({"resources": resources, "log": {"format": "json"}}))
}

#[tokio::test]
async fn rate_limit_of_chosen_service_sees_module_header() {
    let upstream = TestUpstream::echo();
    let process = start_tenant_modules(&upstream);
    for (path, status) in [
        ("/chooser/?a", 200),
        ("/chooser/?b", 200),
        ("/chooser/?a", 429),
    ] {
        assert_eq!(get(process.addr(), path).await.status, status, "{path}");
    }
}
