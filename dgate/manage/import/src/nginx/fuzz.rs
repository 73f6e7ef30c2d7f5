//! Fuzzes the nginx importer. Every input must produce a translation or an error with a line
//! number.

use super::syntax;
use dgate_core::fuzz::FuzzTarget;
use std::path::Path;

const FILE: &str = "/nowhere/site.conf";

const TARGET: FuzzTarget = FuzzTarget {
    name: "nginx",
    check,
    seeds: &[
        b"server { listen 80; server_name .a.test; location /a/ { proxy_pass http://b:1/c/; } }",
        b"server { location ~* ^/(?<x>[a-]+)\\.(?!b).* { return 301 \"/${x}$1?$args\"; } }",
        b"server { rewrite ^/a(.*) /b$1?c=d; location /b { alias /srv/$1; try_files $uri @c; } location @c { return 200 '\\''; } }",
        b"map $http_a $b { default 0; ~c 1; } server { if ($b != \"\") { return 403; } } # d",
        b"location = /a { limit_except GET { allow 10.0.0.0/8; deny all; } expires 1h; content_by_lua_block { a = [=[}]=] -- }\n } }",
        b"upstream a { server b:1 backup; } stream { server { listen [::1]:5; deny ::1; proxy_pass a; } }",
    ],
    words: &[
        b"{", b"}", b";", b"\"", b"'", b"\\", b"$", b"#", b"\n", b" ", b"(", b")", b"/", b"?", b"[", b"\xc3\xa9",
    ],
};

fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Ok(directives) = syntax::parse(FILE, &text) {
        let lines = text.split('\n').count();
        assert!(
            directives
                .iter()
                .all(|found| found.source_pos.line <= lines)
        );
    }
    match super::translate(Path::new(FILE), input) {
        Ok(draft) => assert!(draft.to_yaml().contains("version: 1\n")),
        Err(error) => assert!(error.starts_with(&format!("{FILE}:")), "{error}"),
    }
}

#[test]
fn any_configuration_is_translated_or_gets_an_error_with_its_line() {
    TARGET.check_mutations(2_000);
}
