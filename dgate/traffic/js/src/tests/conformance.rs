//! Runs the conformance tests from `builtins/web` and `builtins/crypto` in a production engine
//! instance, with all built-in modules, real timers and compiled bytecode.

use super::{call_handler, compiled, module};
use crate::builtins::crypto::cases::{CASES, PRELUDE, vectors};
use serde_json::Value;

const RUN: &str = r#"
export const requestHandler = async () => {
    const wrong = [];
    for (const [name, [run, expected]] of Object.entries(cases)) {
        let value;
        try {
            value = await run();
        } catch (error) {
            value = `threw ${error?.name}: ${error?.message}\n${error?.stack}`;
        }
        const [found, wanted] = [value, expected].map((v) => JSON.stringify(v));
        if (found !== wanted) wrong.push(`${name}: got ${found}, expected ${wanted}`);
    }
    return { cases: Object.keys(cases).length, wrong };
};
"#;

async fn run(source: String) {
    let output = call_handler(&compiled(&module(source))).await.unwrap();
    let output: Value = serde_json::from_str(&output).unwrap();
    assert!(output["cases"].as_u64() > Some(30), "{output}");
    let failures: Vec<_> = output["wrong"].as_array().unwrap().iter().collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[tokio::test]
async fn web_globals_conform_to_their_standards() {
    run(include_str!("../builtins/web/tests/web.js").to_owned() + RUN).await;
}

#[tokio::test]
async fn cryptography_conforms_to_its_standards() {
    let mut source = format!(
        "import * as c from 'dgate/crypto';\n{PRELUDE}{}const cases = {{\n",
        vectors()
    );
    for (name, body, expected) in CASES {
        source += &format!("{name}: [async () => {{ {body} }}, {expected}],\n");
    }
    run(source + "};\n" + RUN).await;
}
