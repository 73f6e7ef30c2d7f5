//! Tests of `assets.directory`: which files of a folder are served, and which folders are rejected
//! or cause a warning.

use super::*;
use dgate_tests::client::{DEADLINE, poll_until};
use dgate_tests::process::TestDir;

const LINK_WARNING: &str = "points outside the assets folder";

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
    assert_check_fails(&dir, "links repeat more than 40000 files and folders");
}

#[test]
fn warns_on_deploy_about_each_link_outside_folder() {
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
        .file("public/a.txt", "a")
        .file("public/.assetsignore", "ignored");
    // Only the first two cause a warning: the third is ignored, and the fourth stays in the folder.
    for (link, target) in [
        ("folder", "../notes"),
        ("file.txt", "../notes/plan.txt"),
        ("ignored", "../notes"),
        ("inner.txt", "a.txt"),
    ] {
        std::os::unix::fs::symlink(target, dir.path().join("public").join(link)).unwrap();
    }

    for command in [&["deploy"][..], &["apply", "-f", "bundle.json"]] {
        let output = dir.run(command);
        assert_eq!(output.code, Some(0), "{output:?}");
        for part in ["notes at /folder:", "notes/plan.txt at /file.txt:"] {
            assert!(output.stderr.contains(part), "{part}: {output:?}");
        }
        assert_eq!(output.stderr.matches(LINK_WARNING).count(), 2, "{output:?}");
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

#[test]
fn check_serve_and_dev_warn_about_link_outside_folder() {
    let project_with_link = || {
        let dir = project()
            .file("notes.txt", "plan")
            .file("public/a.txt", "a");
        std::os::unix::fs::symlink("../notes.txt", dir.path().join("public/b.txt")).unwrap();
        dir
    };
    let bundle = json!({"modules": [{"name": "site", "assets": {"directory": "public"}}]});
    let dir = project_with_link().file("bundle.json", &bundle.to_string());
    for file in ["dgate.yaml", "bundle.json"] {
        let output = dir.run(&["check", file]);
        assert_eq!(output.stderr.matches(LINK_WARNING).count(), 1, "{output:?}");
    }
    dir.serve(&[]).wait_for_line(LINK_WARNING);
    project_with_link().dev(&[]).wait_for_line(LINK_WARNING);
}
