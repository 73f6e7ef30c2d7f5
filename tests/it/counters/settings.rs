//! `dgate check` for the section, which connects to nothing.

use dgate_tests::process::Place;

#[test]
fn errors_say_what_to_do_and_hide_the_password() {
    for (section, expected) in [
        (
            "{redis: 'http://:hunter2@localhost'}",
            "expected a URL such as",
        ),
        ("{redis: 'redis://:hunter2'}", "one valid host"),
        ("{redis: 'redis://localhost:hunter2'}", "the port"),
        ("{redis: 'redis://:hunter2@localhost:0'}", "the port"),
        (
            "{redis: 'redis://:hunter2@localhost/one'}",
            "number of a database",
        ),
        (
            "{redis: 'redis://localhost?password=hunter2'}",
            "no options",
        ),
        (
            "{redis: 'redis://:hunter2@localhost', timeout: 0s}",
            "the timeout is 0",
        ),
        (
            "{redis: 'redis://:hunter2@localhost', ca_cert_file: ca}",
            "rediss://",
        ),
        (
            "{redis: 'rediss://localhost', ca_cert_file: ca}",
            "cannot read `ca_cert_file`",
        ),
        (
            "{redis: 'rediss://localhost', ca_cert_file: dgate.yaml}",
            "`ca_cert_file`",
        ),
        (
            "{redis: 'rediss://localhost', cert_file: cert}",
            "needs a `key_file`",
        ),
        ("'redis://:hunter2@localhost'", "counters"),
    ] {
        let place = Place::new().file("dgate.yaml", &format!("version: 1\ncounters: {section}\n"));
        let done = place.run(&["check"]);
        assert_ne!(done.code, Some(0), "{section}");
        assert!(done.stderr.contains(expected), "{done:?}");
        assert!(!done.stderr.contains("hunter2"), "{done:?}");
    }
}

#[test]
fn a_variable_can_have_the_url() {
    for (url, is_valid) in [("valkey://[::1]\n", true), ("localhost:6379", false)] {
        let place = Place::new().file("dgate.yaml", "version: 1\n");
        let done = place.variable("DGATE_COUNTERS__REDIS", url).run(&["check"]);
        assert_eq!(done.code == Some(0), is_valid, "{done:?}");
    }
}
