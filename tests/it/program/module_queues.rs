//! Tests of queues in `dgate module run` and `dgate module test` that need a project or a failing
//! test. `tests/modules/gateway-jobs.test.ts` covers the delivery of messages.

use dgate_tests::cli::{assert_exit_code, assert_succeeds};
use dgate_tests::process::TestDir;

const WORKER: &str = r#"export default {
  fetch(request, env, ctx) {
    ctx.waitUntil(scheduler.wait(20).then(() => env.JOBS.send("from a request")));
    return new Response("sent");
  },
  async scheduled(event, env) {
    await env.JOBS.send(event.cron);
  },
  async queue(batch, env) {
    for (const { body } of batch.messages) {
      if (body === "endless") await env.JOBS.send(body);
      else if (body === "stuck") await scheduler.wait(3_600_000);
      else console.log(body);
    }
  },
};"#;

const BUNDLE: &str = r#"
namespaces: [{name: shop}]
collections: [{namespace: shop, name: jobs, queue: true}]
modules:
  - namespace: shop
    name: index
    source_file: index.ts
    env: {JOBS: {queue: jobs}}
    schedule: ["0 6 * * *"]
    consumes: [{queue: jobs}]
"#;

const WRANGLER: &str = r#"{
  "name": "shop",
  "main": "index.ts",
  "triggers": {"crons": ["0 6 * * *"]},
  "queues": {"producers": [{"binding": "JOBS", "queue": "jobs"}], "consumers": [{"queue": "jobs"}]}
}"#;

fn bundle_project() -> TestDir {
    TestDir::new()
        .file("index.ts", WORKER)
        .file("shop.yaml", BUNDLE)
}

fn worker_project() -> TestDir {
    TestDir::new()
        .file("index.ts", WORKER)
        .file("wrangler.json", WRANGLER)
}

fn test_file(tests: &str) -> String {
    format!("import {{ expect, gateway, test }} from 'dgate/test';\n{tests}")
}

#[test]
fn run_reports_the_messages_that_it_does_not_deliver() {
    for dir in [bundle_project(), worker_project()] {
        for flags in [&[][..], &["--scheduled"]] {
            let args = [&["module", "run", "index.ts"], flags].concat();
            let output = assert_exit_code(dir.run(&args), 0);
            let report = "queue `jobs`: 1 message discarded";
            assert!(output.stderr.contains(report), "{output:?}");
        }
    }
}

#[test]
fn run_keeps_undeclared_collections_beside_a_queue() {
    let source = "import { collection } from 'dgate/state';
        export default {
          async fetch() {
            await collection('notes').put('a', 'kept', { send: [{ queue: 'jobs', body: 1 }] });
            return new Response((await collection('notes').get('a')).data);
          },
          queue() {},
          scheduled() {},
        };";
    let dir = worker_project().file("index.ts", source);
    let output = assert_exit_code(dir.run(&["module", "run", "index.ts"]), 0);
    assert!(output.stdout.ends_with("kept"), "{output:?}");
    assert!(output.stderr.contains("1 message discarded"), "{output:?}");
}

#[test]
fn a_test_has_the_jobs_and_queues_of_its_project() {
    let tests = test_file(
        "test('delivers', async () => {
           const gw = gateway({ project: '.' });
           await gw.runJob('shop/index');
           await gw.collection('shop/jobs').send('from the test');
           await gw.settled();
           expect(gw.logs.map(({ message }) => message)).toEqual(['0 6 * * *', 'from the test']);
         });",
    );
    let dir = bundle_project().file("index.test.ts", &tests);
    assert_succeeds(&dir, &["module", "test"]);
}

#[test]
fn a_test_has_the_queues_of_a_wrangler_file_only_in_a_gateway() {
    let tests = test_file(
        "import { env } from 'cloudflare:workers';
         test('delivers', async () => {
           const gw = gateway({ plugins: ['module/index'] });
           await gw.runJob('index');
           await gw.collection('JOBS').send('from the test');
           await gw.fetch('/');
           await gw.settled();
           const bodies = gw.logs.map(({ message }) => message);
           expect(bodies).toEqual(['0 6 * * *', 'from the test', 'from a request']);
         });
         test('explains', () => expect(env.JOBS.send(1)).rejects.toThrow('in a gateway that declares the queue'));",
    );
    let dir = worker_project().file("index.test.ts", &tests);
    assert_succeeds(&dir, &["module", "test"]);
}

#[test]
fn a_consumer_that_never_finishes_ends_with_the_timeout_of_its_test() {
    let tests = test_file(
        "test.each(['endless', 'stuck'])('%s', async (body) => {
           const gw = gateway({ project: '.', namespace: 'shop' });
           await gw.collection('jobs').send(body);
           await gw.settled();
         }, 500);
         test('next', () => {});",
    );
    let dir = bundle_project().file("index.test.ts", &tests);
    let output = assert_exit_code(dir.run(&["module", "test"]), 1);
    let timeouts = output.stdout.matches("it took longer than 500 ms");
    assert_eq!(timeouts.count(), 2, "{output:?}");
    assert!(output.stdout.contains("1 passed"), "{output:?}");
}
