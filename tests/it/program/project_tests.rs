//! Tests of how `dgate module test` and `dgate dev` load a project: its `.env` file, its variables
//! and its shipped plugins. `tests/modules/project.test.ts` covers the options of the gateway.

use dgate_tests::cli::{assert_exit_code, assert_succeeds};
use dgate_tests::client::get;
use dgate_tests::process::TestDir;

const SITE: &str = r#"
modules:
  - name: show
    source: "export const requestHandler = (ctx) => ctx.env.TEXT;"
    env: {TEXT: "${FIRST} ${SECOND} ${THIRD}"}
routes: [{name: show, paths: [/], plugins: [module/show]}]
"#;

/// As Notepad saves it.
const ENV_FILE: &str =
    "\u{feff}FIRST=file\r\nexport SECOND=\"$FIRST too\" # comment\r\nTHIRD='pa$FIRST'\r\n";
const TEXT: &str = "shell shell too pa$FIRST";

fn test_file(body: &str) -> String {
    format!(
        "import {{ expect, gateway, test, upstream }} from 'dgate/test';\n\
         test('first', async () => {{ {body} }}, 30_000);\ntest('second', () => {{}});\n"
    )
}

fn assert_unset(dir: &TestDir, args: &[&str], names: &[&str]) {
    let output = assert_exit_code(dir.run(args), 78);
    for name in names {
        let message = format!("`{name}` is not set");
        assert!(output.stderr.contains(&message), "{output:?}");
    }
}

fn site() -> TestDir {
    TestDir::new()
        .file("site.yaml", SITE)
        .file(".env", ENV_FILE)
        .env("FIRST", "shell")
}

#[tokio::test]
async fn dev_reads_the_env_file_and_the_environment_wins() {
    let process = site().dev(&[]);
    assert_eq!(get(process.addr(), "/").await.text(), TEXT);
}

#[test]
fn a_project_test_reads_the_env_file_but_check_does_not() {
    let body = format!(
        "expect(await (await gateway({{ project: '..' }}).fetch('/')).text()).toBe('{TEXT}');"
    );
    let dir = site().file("test/site.test.ts", &test_file(&body));
    assert_succeeds(&dir, &["module", "test"]);
    assert_unset(&dir, &["check", "site.yaml"], &["SECOND", "THIRD"]);
}

#[test]
fn an_error_in_the_env_file_shows_no_value() {
    let dir = site()
        .file(".env", "SECOND=hunter2\nTHIRD=\"hunter3\n")
        .file(
            "a.test.ts",
            &test_file("await gateway({ project: '.' }).fetch('/');"),
        );
    let output = assert_exit_code(dir.run(&["module", "test"]), 1);
    assert!(output.stdout.contains(".env:2:1: "), "{output:?}");
    assert!(!output.stdout.contains("hunter"), "{output:?}");
}

#[test]
fn all_missing_variables_are_named_at_once() {
    let dir = TestDir::new()
        .file("site.yaml", SITE)
        .file("dgate.yaml", "version: 1\nproxy: {via: '${FOURTH}'}\n");
    assert_unset(&dir, &["dev"], &["FIRST", "SECOND", "THIRD", "FOURTH"]);
}

#[tokio::test]
async fn no_pattern_uploads_an_env_file() {
    let bundle = "modules: [{name: site, source: '', assets: {directory: public}}]\n\
        routes: [{name: site, paths: ['/**'], modules: [site]}]\n";
    let process = TestDir::new()
        .file("site.yaml", bundle)
        .file("public/.assetsignore", "!.*\n")
        .file("public/.visible", "public")
        .file("public/.env", "A=secret")
        .file("public/.env.local", "A=secret")
        .dev(&[]);
    // The proxy holds requests until the folder is applied.
    assert_eq!(get(process.addr(), "/.env").await.status, 404);
    let module = process.call_api("GET", "module/default/site", None).await;
    let files = module.json()["assets"]["files"].to_string();
    assert!(
        files.contains("/.visible") && !files.contains(".env"),
        "{files}"
    );
}

#[test]
fn the_env_of_a_test_reaches_a_shipped_plugin_under_either_name() {
    let body = "for (const name of ['dgate/webhook-relay', 'module/hooks']) {
          const gw = gateway({
            plugins: [name],
            collections: [{ name: 'webhook-relay-queue', queue: true }, 'webhook-relay-state'],
            services: { billing: upstream() },
            env: { PROVIDER: 'stripe', SECRET: 'whsec_for_tests', SERVICE: 'billing' },
          });
          expect((await gw.fetch('/', { method: 'POST', body: '{}' })).status).toBe(401);
        }";
    let bundle =
        "modules: [{name: hooks, package: dgate/webhook-relay, env: {SECRET: '${UNSET}'}}]\n";
    let dir = TestDir::new()
        .file("site.yaml", bundle)
        .file("hooks.test.ts", &test_file(body));
    assert_succeeds(&dir, &["module", "test"]);
}

#[test]
fn the_env_of_a_project_test_reaches_a_shipped_plugin() {
    let bundle = "services: [{name: billing, urls: ['http://billing.invalid']}]\n\
        routes: [{name: hooks, paths: [/], plugins: [dgate/webhook-relay]}]\n";
    let body = "const env = { PROVIDER: 'stripe', SECRET: 'whsec_for_tests', SERVICE: 'billing' };
        const response = await gateway({ project: '.', env }).fetch('/', { method: 'POST', body: '{}' });
        expect(response.status).toBe(401);";
    let dir = TestDir::new()
        .file("site.yaml", bundle)
        .file("hooks.test.ts", &test_file(body));
    assert_succeeds(&dir, &["module", "test"]);
}

#[test]
fn an_unhandled_rejection_fails_only_its_test() {
    let in_module = "const source = `export function requestHandler() { Promise.reject(new Error('lost')); return 'ok'; }`;
        await gateway({ modules: [{ source }] }).fetch('/');";
    for body in ["Promise.reject(new Error('lost'));", in_module] {
        let dir = TestDir::new().file("a.test.ts", &test_file(body));
        let output = assert_exit_code(dir.run(&["module", "test"]), 1);
        for text in ["Unhandled rejection", "Error: lost", "1 failed", "1 passed"] {
            assert!(output.stdout.contains(text), "{output:?}");
        }
    }
}

/// A module in another namespace, with variables, a secret and a document, and a folder of overlays.
fn declared_module() -> TestDir {
    let bundle = r#"
namespaces: [{name: shop}]
secrets: [{namespace: shop, name: token, data: "${SHOP_TOKEN}"}]
collections: [{namespace: shop, name: texts}]
documents: [{namespace: shop, collection: texts, id: greeting, data: hello}]
modules:
  - namespace: shop
    name: greeter
    source_file: ../src/show.ts
    env: {REGION: eu, TOKEN: {secret: token}}
    permissions: {state: [texts]}
"#;
    let source = "import { collection } from 'dgate/state';
        export async function requestHandler({ env }) {
          const greeting = await collection('texts').get('greeting');
          return `${greeting.data} ${env.REGION} ${env.TOKEN}`;
        }";
    let overlay = "modules: [{namespace: shop, name: greeter, env: {REGION: staging}}]\n";
    TestDir::new()
        .file("gateway/site.yaml", bundle)
        .file("src/show.ts", source)
        .file("env/staging.yaml", overlay)
}

#[test]
fn module_run_uses_the_declaration_and_the_env_file() {
    let dir = declared_module()
        .file("gateway/.env", "SHOP_TOKEN=local")
        .env("OWN", "own");
    for (arguments, body) in [
        ("src/show.ts", "hello eu local"),
        ("greeter --overlay env/staging.yaml", "hello staging local"),
        (
            "src/show.ts --env REGION=us --secret token=env:OWN",
            "hello us own",
        ),
    ] {
        let args: Vec<_> = ["module", "run"]
            .into_iter()
            .chain(arguments.split(' '))
            .collect();
        let output = assert_exit_code(dir.run(&args), 0);
        assert!(output.stdout.ends_with(body), "{output:?}");
    }
}

#[test]
fn module_run_rejects_a_project_that_does_not_load() {
    let dir = declared_module().file(
        "src/show.ts",
        "export const requestHandler = () => 'alone';",
    );
    assert_unset(&dir, &["module", "run", "src/show.ts"], &["SHOP_TOKEN"]);
    let args = ["module", "run", "src/show.ts", "--project", "gateway"];
    assert_unset(&dir, &args, &["SHOP_TOKEN"]);
}

#[test]
fn an_overlay_does_not_hide_a_declared_module_from_a_test() {
    let body = "expect(await (await gateway({ plugins: ['module/greeter'] }).fetch('/')).text()).toBe('found');";
    let dir = declared_module()
        .file(
            "src/show.ts",
            "export const requestHandler = () => 'found';",
        )
        .file("a.test.ts", &test_file(body));
    assert_succeeds(&dir, &["module", "test"]);
}
