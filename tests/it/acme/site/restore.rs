//! Tests of restoring a backup into a gateway that `dgate serve --domain` has started.
//!
//! A site is a domain, a service and a route, each named `app`. A new site is in the namespace
//! `default`. A legacy site, from release 3.0.0, is in the namespace `app`.

use super::*;

/// Both sites have the host `localhost`. If the new one stayed, it could serve that host without
/// the `key-auth` plugin of the restored one.
#[tokio::test]
async fn restoring_legacy_site_replaces_new_site() {
    let upstream = TestUpstream::echo();
    let legacy_gateway = site_on_existing_storage(legacy_site("localhost"), &upstream).await;
    let passphrase_args = ["--passphrase-file", "phrase"];
    legacy_gateway.dir().write("phrase", "open sesame, please");
    dgate(
        &legacy_gateway,
        &[
            &["export", "--with-secrets", "backup"][..],
            &passphrase_args,
        ]
        .concat(),
    );

    // Restore into two new sites. Each restart names an empty storage directory, and keeps the
    // backup file. With `has_docs_route`, another route uses the new site's service.
    let mut process = legacy_gateway;
    for (storage, has_docs_route) in [("second", false), ("third", true)] {
        process = serve_local_site(
            process.kill().env("DGATE_STORAGE__PATH", storage),
            &upstream,
        );
        if has_docs_route {
            dgate(
                &process,
                &["put", "route", "docs", "paths=/docs/**", "service=app"],
            );
        }

        // Both `--prune` and the replacement delete the new site's domain.
        assert_prune_lists_site_domain_once(&process, passphrase_args);
        let restored = dgate(
            &process,
            &[&["apply", "-f", "backup"][..], &passphrase_args].concat(),
        );
        assert!(is_routed(&process, "/", "app/app"), "{restored:?}");
        assert_new_site_is_removed(&process, has_docs_route).await;

        // After a restart, the `key-auth` plugin of the legacy site still applies.
        process = serve_local_site(process.kill(), &upstream);
        let mut client = connect_trusting_site(&process, "localhost").await;
        assert_eq!(client.get("localhost").await.unwrap().0, 401);
    }
}

fn assert_prune_lists_site_domain_once(process: &Process, passphrase_args: [&str; 2]) {
    let prune = ["apply", "-f", "backup", "--prune", "--dry-run"];
    let pruned = dgate(process, &[&prune[..], &passphrase_args].concat()).stdout;
    assert_eq!(
        pruned.matches("- domain default/app").count(),
        1,
        "{pruned}"
    );
}

/// Asserts that the site in `default` is gone, except for a service that another route uses.
async fn assert_new_site_is_removed(process: &Process, has_docs_route: bool) {
    for (kind, should_exist) in [
        ("domain", false),
        ("route", false),
        ("service", has_docs_route),
    ] {
        let path = format!("/api/v1/{kind}/default/app");
        let reply = call(process.admin_addr(), "GET", &path, &[], None).await;
        let exists = reply.status == 200;
        assert_eq!(exists, should_exist, "{kind}");
    }
}

#[tokio::test]
async fn restoring_site_with_other_hosts_keeps_new_site() {
    let process = serve_local_site(site_dir(), &TestUpstream::echo());
    let path = "/api/v1/apply?restore=true";
    let backup = legacy_site("other.localhost");
    let restored = call(process.admin_addr(), "POST", path, &[], Some(backup)).await;
    assert_eq!(restored.status, 200, "{}", restored.text());
    assert!(is_routed(&process, "/", "default/app"));
}

#[tokio::test]
async fn suggests_serve_command_after_restore_without_https() {
    const COMMAND: &str = "`dgate serve --domain NAME[:PORT] --upstream URL`";
    let upstream = TestUpstream::echo();
    let old_gateway = serve_local_site(site_dir().file("phrase", "open sesame, please"), &upstream);
    dgate(&old_gateway, &["plugin", "add", "route", "app", "key-auth"]);
    dgate(
        &old_gateway,
        &["backup", "a.backup", "--passphrase-file", "phrase"],
    );
    let new_gateway = old_gateway
        .kill()
        .env("DGATE_STORAGE__PATH", "new")
        .env("DGATE_PROXY__LISTEN", "127.0.0.1:0")
        .serve(&[]);

    // The new gateway has no HTTPS listener, so each command suggests how to start one.
    for advice in [
        dgate(
            &new_gateway,
            &["restore", "a.backup", "--passphrase-file", "phrase"],
        )
        .stderr,
        dgate(&new_gateway, &["status"]).stdout,
        dgate(&new_gateway, &["explain", "http://localhost/"]).stdout,
    ] {
        assert!(advice.contains(COMMAND), "{advice}");
    }

    // Following the advice serves the restored site, with its `key-auth` plugin.
    let restarted = restart_as_local_site(new_gateway, &upstream);
    restarted.wait_for_line("serving https://localhost");
    let mut client = connect_trusting_site(&restarted, "localhost").await;
    assert_eq!(client.get("localhost").await.unwrap().0, 401);
}

#[tokio::test]
async fn restore_moves_site_to_new_gateway() {
    let upstream = TestUpstream::echo();
    let start = || {
        serve_local_site(
            site_dir().env("DGATE_BACKUP_PASSPHRASE", "a long passphrase"),
            &upstream,
        )
    };
    let old_gateway = start();
    dgate(&old_gateway, &["plugin", "add", "route", "app", "key-auth"]);
    let old_chain = dgate(&old_gateway, &["certificate", "show", "localhost"]).stdout;

    let backup = old_gateway
        .dir()
        .path()
        .join("a.backup")
        .display()
        .to_string();
    dgate(&old_gateway, &["backup", &backup]);

    let new_gateway = start();
    let message = dgate(&new_gateway, &["restore", &backup, "--fail-on-open"]).stderr;
    // The restore warns of nothing that it has skipped or that needs a restart.
    assert!(
        !message.contains("not restored") && !message.contains("restart"),
        "{message}"
    );

    // Clients that trusted the old gateway can connect once the restored certificate is served.
    let connect_with_old_root = async {
        loop {
            if let Ok(client) =
                Client::open(new_gateway.addr(), &trusting(&old_chain), "localhost").await
            {
                break client;
            }
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    let mut client = tokio::time::timeout(DEADLINE, connect_with_old_root)
        .await
        .unwrap();
    // The status shows that the `key-auth` plugin was restored too.
    assert_eq!(client.get("localhost").await.unwrap().0, 401);
}

/// A new site has no authentication plugins yet, so it would be public until the restore.
#[tokio::test]
async fn await_restore_blocks_requests_until_restored() {
    let upstream = TestUpstream::echo();
    let dir = || site_dir().env("DGATE_BACKUP_PASSPHRASE", "a long passphrase");
    let old_gateway = serve_local_site(dir(), &upstream);
    let backup = old_gateway
        .dir()
        .path()
        .join("a.backup")
        .display()
        .to_string();
    dgate(&old_gateway, &["backup", &backup]);

    // Requests are rejected until the restore, also after a restart without the flag.
    let url = upstream.url();
    let flags = [
        "--domain",
        "localhost:0",
        "--upstream",
        &url,
        "--await-restore",
    ];
    let new_gateway = dir().serve(&flags);
    assert_eq!(unauthenticated_status(&new_gateway).await, 403);
    let new_gateway = serve_local_site(new_gateway.kill(), &upstream);
    assert_eq!(unauthenticated_status(&new_gateway).await, 403);

    // After the restore, the flag no longer blocks requests.
    dgate(&new_gateway, &["restore", &backup, "--fail-on-open"]);
    let new_gateway = new_gateway.kill().serve(&flags);
    assert_eq!(unauthenticated_status(&new_gateway).await, 200);
}
