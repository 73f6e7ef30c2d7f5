//! Tests of `assets.directory`: which files of a folder are served, and which folders are rejected.

use super::*;
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::process::TestDir;

const LINK_ERROR: &str = "points outside the assets folder";

/// A folder whose configuration has a module without a source, with the assets in `public`.
fn project() -> TestDir {
    let mut resources = site("", json!({"directory": "./public"}));
    resources["modules"][0]
        .as_object_mut()
        .unwrap()
        .remove("source");
    let config = json!({
        "version": 1,
        "proxy": {"listen": "127.0.0.1:0"},
        "admin": {"listen": "127.0.0.1:0"},
        "log": {"format": "json"},
        "resources": resources,
    });
    TestDir::new().file("dgate.yaml", &config.to_string())
}

/// Asserts that `dgate check` fails with this reason.
fn assert_check_fails(dir: &TestDir, reason: &str) {
    let output = dir.run(&["check", "dgate.yaml"]);
    assert!(
        output.code != Some(0) && output.stderr.contains(reason),
        "{output:?}"
    );
}

#[tokio::test]
async fn serves_only_files_that_are_not_ignored() {
    // The patterns mix letter case, line endings and a byte order mark on purpose.
    let patterns = "# build output\n_worker.js\n*.MAP\r!keep.map\r\n\u{feff}/top.txt\ndrafts/\nlib/**/x[0-9].txt\n";
    let dir = project()
        .file("public/.assetsignore", patterns)
        .file("public/_headers", "/*\n  X-From: file")
        .file("public/_redirects", "/old /new");
    // Each of these matches a pattern, or has a path segment that starts with a dot.
    let hidden = [
        "_worker.js/index.js",
        ".dev.vars.staging",
        "api/.env",
        ".git/config",
        ".htpasswd",
        "a/.npmrc",
        ".well-known/.secret",
        "a/b.js.map",
        "top.txt",
        "a/drafts/b.txt",
        "lib/x1.txt",
        "lib/a/b/x2.txt",
    ];
    // Each of these resembles an ignored file, but is not one.
    let served = [
        "a/keep.map",
        "a/top.txt",
        "drafts",
        "lib/xy.txt",
        ".well-known/a",
        "a/_headers",
    ];
    for name in hidden.iter().chain(&served) {
        dir.write(&format!("public/{name}"), name);
    }
    let dev = dir.dev(&[]);
    poll_until(DEADLINE, "the site", async || {
        get(dev.addr(), "/old").await.status == 302
    })
    .await;

    // `_redirects` and `_headers` take effect, but are not served themselves.
    for name in hidden
        .iter()
        .chain(&[".assetsignore", "_headers", "_redirects"])
    {
        assert_eq!(
            get(dev.addr(), &format!("/{name}")).await.status,
            404,
            "{name}"
        );
    }
    for name in served {
        let file = get(dev.addr(), &format!("/{name}")).await;
        assert_eq!((&*file.text(), file.header("x-from")), (name, Some("file")));
    }
}

#[tokio::test]
async fn dev_notices_a_new_file_in_an_empty_folder() {
    let dir = project().file("public/a.txt", "a");
    std::fs::create_dir_all(dir.path().join("public/deep/empty")).unwrap();
    let dev = dir.dev(&[]);
    poll_until(DEADLINE, "the site", async || {
        get(dev.addr(), "/a.txt").await.status == 200
    })
    .await;
    dev.dir().write("public/deep/empty/b.txt", "b");
    poll_until(DEADLINE, "the new file", async || {
        get(dev.addr(), "/deep/empty/b.txt").await.text() == "b"
    })
    .await;
}

#[test]
fn rejects_missing_folder() {
    assert_check_fails(&project(), "does not exist: build the project first");
}

#[test]
fn rejects_public_worker_script() {
    let dir = project().file("public/_worker.js", "");
    assert_check_fails(&dir, "_worker.js would be public");
}

#[test]
fn rejects_link_loop_unless_ignored() {
    let dir = project()
        .file("public/_worker.js", "")
        .file("public/.assetsignore", "_worker.js");
    std::os::unix::fs::symlink(".", dir.path().join("public/again")).unwrap();
    assert_check_fails(&dir, "links form a loop");

    dir.write("public/.assetsignore", "_worker.js\nagain");
    assert_eq!(dir.run(&["check", "dgate.yaml"]).code, Some(0));
}

#[test]
fn rejects_oversized_folder() {
    let dir = project().file("public/film.mp4", "");
    let large_file = std::fs::File::create(dir.path().join("public/film.mp4")).unwrap();
    large_file.set_len(33 << 20).unwrap();
    assert_check_fails(
        &dir,
        "more than 32MiB: list some in `.assetsignore`; the largest are /film.mp4 (33792 KiB)",
    );
}

#[test]
fn rejects_oversized_rules_file() {
    let dir = project().file("public/_redirects", "");
    let rules = std::fs::File::create(dir.path().join("public/_redirects")).unwrap();
    rules.set_len(1 << 30).unwrap();
    assert_check_fails(&dir, "_redirects: the file is larger than 1MiB");
}

#[test]
fn stops_following_links_that_multiply() {
    let dir = project().file("public/_redirects", "");

    // Each level links twice to the next, so 2^24 paths lead to the last level. Its files are
    // hidden, so they do not count as assets.
    let levels = 24;
    for n in 0..200 {
        dir.write(&format!("levels/{levels}/.hidden{n}"), "");
    }
    let link = |target: String, name: String| {
        std::os::unix::fs::symlink(target, dir.path().join(name)).unwrap();
    };
    for level in 0..levels {
        std::fs::create_dir(dir.path().join(format!("levels/{level}"))).unwrap();
        for name in ["left", "right"] {
            link(
                format!("../{}", level + 1),
                format!("levels/{level}/{name}"),
            );
        }
    }
    link("../levels/0".to_owned(), "public/tree".to_owned());
    dir.write("public/.assetsignore", "!tree\n!left\n!right");
    assert_check_fails(&dir, "links repeat more than 40000 files and folders");
}

#[test]
fn pattern_for_all_folders_publishes_no_link() {
    let dir = project();
    dir.write("notes/plan.txt", "plan");
    dir.write("public/.assetsignore", "*\n!*/\n!*.txt");
    std::os::unix::fs::symlink("../notes", dir.path().join("public/notes")).unwrap();
    assert_check_fails(&dir, LINK_ERROR);
}

#[test]
fn deploy_and_apply_reject_link_outside_folder() {
    let gateway = TestGateway::start(json!({}));
    let module = json!({"name": "other", "assets": {"directory": "public"}});
    let dir = TestDir::new()
        .env(
            "DGATE_ADMIN_API",
            &format!("http://{}", gateway.admin_addr()),
        )
        .file(
            "wrangler.json",
            r#"{"name": "site", "assets": {"directory": "public"}}"#,
        )
        .file("bundle.json", &json!({"modules": [module]}).to_string())
        .file("notes/plan.txt", "plan")
        .file("public/a.txt", "a");
    std::os::unix::fs::symlink("../notes", dir.path().join("public/notes")).unwrap();
    for command in [&["deploy"][..], &["apply", "-f", "bundle.json"]] {
        let output = dir.run(command);
        assert_ne!(output.code, Some(0), "{output:?}");
        for part in [LINK_ERROR, "`!/notes`"] {
            assert!(output.stderr.contains(part), "{part}: {output:?}");
        }
    }
}

#[tokio::test]
async fn withholds_hidden_files_of_stored_module_with_warning() {
    let mut contents = dgate_model::resource::AssetContents::default();
    let hash = contents.insert(b"abc".to_vec());
    let files = json!({"/a.txt": hash, "/.htpasswd": hash, "/.ssh/key": hash});

    // `YWJj` is `abc` in base64.
    let assets =
        json!({"files": files, "contents": {&hash: "YWJj"}, "redirects": "/b /.htpasswd 200"});
    let gateway = TestGateway::start(json!({}));
    let applied = gateway.apply(site("", assets)).await.to_string();
    assert!(
        applied.contains("`/.htpasswd` is not served, nor are 1 more"),
        "{applied}"
    );
    assert_eq!(get(gateway.addr(), "/a.txt").await.text(), "abc");
    for path in ["/.htpasswd", "/%2Ehtpasswd", "/.ssh/key", "/b"] {
        assert_eq!(get(gateway.addr(), path).await.status, 404, "{path}");
    }
}

#[tokio::test]
async fn follows_inner_package_and_included_links() {
    let dir = project()
        .file("notes/plan.txt", "plan")
        .file("node_modules/lib/lib.js", "lib")
        .file("public/..2026/a.txt", "a");
    for (link, target) in [
        ("public/..data", "..2026"),
        ("public/a.txt", "..data/a.txt"),
        ("public/lib", "../node_modules/lib"),
        ("public/included", "../notes"),
        ("public/skipped", "../notes"),
        ("notes/latest.txt", "plan.txt"),
    ] {
        std::os::unix::fs::symlink(target, dir.path().join(link)).unwrap();
    }
    assert_check_fails(&dir, LINK_ERROR);

    dir.write("public/.assetsignore", "!/included\n/skipped");
    let gateway = dir.serve(&[]);
    for (path, status) in [
        ("/a.txt", 200),
        ("/lib/lib.js", 200),
        ("/included/latest.txt", 200),
        ("/skipped/plan.txt", 404),
    ] {
        assert_eq!(get(gateway.addr(), path).await.status, status, "{path}");
    }
}

#[tokio::test]
async fn uploads_no_file_that_a_configuration_names() {
    let module = json!({"name": "site", "assets": {"directory": "."}});
    let route = json!({"name": "site", "paths": ["/**"], "modules": ["site"]});
    let config = json!({
        "version": 1,
        "proxy": {"tls": {"cert_file": "tls.crt", "key_file": "${KEY}"}},
        "resources": {"modules": [module], "routes": [route]},
    });
    let worker = json!({"name": "site", "main": "main.js", "assets": {"directory": "."}});
    for (command, private) in [
        ("apply -f gate.json", &["/tls.crt", "/tls.key"][..]),
        ("deploy", &["/main.js"][..]),
    ] {
        let gateway = TestGateway::start(json!({}));
        let dir = TestDir::new()
            .env(
                "DGATE_ADMIN_API",
                &format!("http://{}", gateway.admin_addr()),
            )
            .env("KEY", "tls.key")
            .file("gate.json", &config.to_string())
            .file("wrangler.json", &worker.to_string())
            .file(
                "main.js",
                "export default { fetch: () => new Response('', { status: 404 }) };",
            )
            .file("tls.crt", "certificate")
            .file("tls.key", "key")
            .file("a.txt", "a");
        let output = dir.run(&Vec::from_iter(command.split(' ')));
        assert_eq!(output.code, Some(0), "{output:?}");
        let export = dir.run(&["export"]).stdout;
        assert!(export.contains("/a.txt"), "{export}");
        for path in private {
            assert!(!export.contains(&format!("{path}:")), "{path}: {export}");
        }
    }
}
