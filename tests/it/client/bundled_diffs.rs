//! Tests of how `dgate diff` and revisions show modules that end with a source map.

use super::*;

const MAP: &str = "//# sourceMappingURL=data:application/json;base64,";

fn bundled(code: &str, map: &str) -> String {
    format!("{code}\n{MAP}{}\n", map.repeat(5000))
}

fn declare(dir: &TestDir, source: &str) {
    let modules = json!({"modules": [{"name": "app", "type": "javascript", "source": source}]});
    dir.write("app.json", &modules.to_string());
}

/// The diff between two sources, which the revision shows too.
fn diff(before: &str, after: &str) -> String {
    let gateway = Process::start(json!({}));
    let dir = client(&gateway);
    declare(&dir, before);
    assert_succeeds(&dir, &["apply", "-f", "app.json"]);
    declare(&dir, after);
    let shown = assert_succeeds(&dir, &["diff", "-f", "app.json"]);
    let complete = json_output(&dir, &["diff", "-f", "app.json"]);
    assert_eq!(complete["changes"][0]["after"]["source"], after);
    assert_succeeds(&dir, &["apply", "-f", "app.json"]);
    let revision = assert_succeeds(&dir, &["revisions", "2"]);
    assert!(revision.ends_with(&shown), "{revision}");
    shown
}

#[test]
fn a_changed_word_is_shown_without_the_maps() {
    let code = |word: &str| format!("// from Windows\r\nexport const word = '{word}';");
    let shown = diff(
        &bundled(&code("old"), "AAAA"),
        &bundled(&code("new"), "CAAC"),
    );
    assert!(
        shown.contains("-   export const word = 'old';\n"),
        "{shown}"
    );
    assert!(
        shown.contains("+   export const word = 'new';\n"),
        "{shown}"
    );
    assert!(shown.len() < 400, "{shown}");
}

#[test]
fn a_change_of_the_map_alone_says_so() {
    let shown = diff(
        &bundled("export {};", "AAAA"),
        &bundled("export {};", "CAAC"),
    );
    assert_eq!(
        shown,
        "~ module default/app\n    (only the source map changes)\n"
    );
}

#[test]
fn minified_code_is_shown_around_its_change() {
    let filler = "ü".repeat(9000);
    let code = |word: &str| {
        bundled(
            &format!("export const a = ['{filler}','{word}','{filler}'];"),
            "AAAA",
        )
    };
    let shown = diff(&code("old"), &code("new"));
    assert!(
        shown.contains("'old'") && shown.contains("'new'"),
        "{shown}"
    );
    assert!(shown.chars().count() < 1000, "{shown}");
}

#[test]
fn a_new_package_loses_its_middle() {
    let package: String = (0..1000).map(|n| format!("var a{n};\n")).collect();
    let shown = diff(
        &bundled("export {};", "AAAA"),
        &bundled(&(package + "export {};"), "AAAA"),
    );
    for expected in ["var a0;", "900 more lines", "var a999;"] {
        assert!(shown.contains(expected), "{shown}");
    }
}

#[test]
fn code_after_the_start_of_a_map_is_shown() {
    let after = format!("export {{}};\n{MAP}AAAA\rconsole.log('runs');\n");
    let shown = diff("export {};\n", &after);
    assert!(shown.contains("console.log('runs')"), "{shown}");
}
