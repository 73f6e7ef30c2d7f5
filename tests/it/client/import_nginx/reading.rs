//! Tests of how the import reads nginx files: syntax, includes, encodings and size limits.

use super::Imported;
use dgate_tests::process::TestDir;
use serde_json::json;

/// The body that a server with these directives returns.
#[track_caller]
fn body_of(directives: &str) -> String {
    let imported = Imported::from_text(&format!("server {{\n{directives}\n}}"));
    let body = &imported.last_plugin_config("root")["body"];
    body.as_str().unwrap_or_default().to_owned()
}

/// Imports `site.conf`, which must be invalid. Returns the error message.
#[track_caller]
fn error_of(dir: &TestDir) -> String {
    let output = dir.run(&["import", "site.conf", "--from", "nginx"]);
    assert_eq!(output.code, Some(78), "{output:?}");
    assert_eq!(output.stdout, "");
    output.stderr
}

#[test]
fn parses_braces_in_variables() {
    assert_eq!(body_of("set $a tea; return 200 ${a}pot;"), "teapot");
}

#[test]
fn parses_nested_quotes() {
    assert_eq!(body_of(r#"return 200 '} "a" \'b\';';"#), r#"} "a" 'b';"#);
}

#[test]
fn parses_hash_inside_word() {
    assert_eq!(body_of("return 200 a#b; # c"), "a#b");
}

#[test]
fn parses_comments_between_arguments() {
    let directives = "return # the status (in three digits)\n 200 # it's {\n ok;";
    assert_eq!(body_of(directives), "ok");
}

#[test]
fn parses_brace_on_own_line() {
    let text = "events\n{\n}\nhttp\n{\nmap $http_upgrade $up\n{\ndefault upgrade;\n'' close;\n}\nserver\n{\nreturn 410;\n}\n}";
    assert_eq!(
        Imported::from_text(text).last_plugin_config("root")["status"],
        410
    );
}

#[test]
fn parses_semicolon_in_quoted_condition() {
    let text = r#"server { if ($http_user_agent ~* "^Blog.*; ping") { return 403; } return 200; }"#;
    let routes = &Imported::from_text(text).config["resources"]["routes"];
    assert_eq!(routes[0]["headers"]["user-agent"], "/(?i)^Blog.*; ping/");
}

#[test]
fn keeps_regex_escapes() {
    let text =
        r#"server { location ~ \.tex\{$ { return 200; } location ~ "\\.php$" { return 200; } }"#;
    let imported = Imported::from_text(text);
    assert_eq!(imported.route("tex")["paths"], json!([r"~\.tex\{$"]));
    assert_eq!(imported.route("php")["paths"], json!([r"~\.php$"]));
}

/// Braces in Lua comments and strings do not end the block, so later locations are still parsed.
#[test]
fn finds_end_of_lua_blocks() {
    let text = "server {
        location /lua/ { content_by_lua_block {
            -- it's the end }
            ngx.say('}', [==[ } ]==], { 1 })
        } }
        location /set/ { set_by_lua_block $pass{ return \"ok\" } }
        location /gone/ { return 410; }
    }";
    let imported = Imported::from_text(text);
    assert!(imported.is_blocked("lua"));
    assert!(
        imported.notes.contains("site.conf:6: `set_by_lua_block`"),
        "{}",
        imported.notes
    );
    assert_eq!(imported.last_plugin_config("gone")["status"], 410);
}

#[test]
fn global_access_lua_blocks_all_servers() {
    let text =
        "lua_package_path '/a/?.lua;;';\naccess_by_lua_block { check() }\nserver { return 200; }";
    assert!(Imported::from_text(text).is_blocked("root"));
}

#[test]
fn accepts_config_fragments() {
    let location = "location / { proxy_pass http://app:3000; }";
    for text in [location.to_owned(), format!("server {{ {location} }}")] {
        assert_eq!(Imported::from_text(&text).route("root")["service"], "app");
    }
}

#[test]
fn detects_server_block_mid_line() {
    for first_directive in [
        "limit_req_zone $binary_remote_addr zone=a:1m rate=1r/s;",
        "map $http_x_forwarded_proto $proto { default $http_x_forwarded_proto; '' $scheme; }",
    ] {
        let site =
            format!("{first_directive} server {{ location / {{ proxy_pass http://app; }} }}");
        assert_eq!(Imported::from_text(&site).route("root")["service"], "app");
    }
}

#[test]
fn accepts_include_without_matches() {
    let dir = TestDir::new().file("conf.d/notes.txt", "}");
    dir.write(
        "nginx.conf",
        "http { include conf.d/*.conf; server { return 200; } }",
    );
    assert_eq!(Imported::from_file(&dir, "nginx.conf").notes, "");
}

/// The input is the output of `nginx -T`, which contains all included files.
#[test]
fn resolves_includes_in_config_dump() {
    let text = "nginx: the configuration file /srv/n/nginx.conf syntax is ok
# configuration file /srv/n/nginx.conf:
http { include sites/*; }

# configuration file /srv/n/sites/a:
server { location / { include /srv/office; deny all; proxy_pass http://app; } }

# configuration file /srv/office:
allow 10.0.0.0/8;
";
    let imported = Imported::from_text(text);
    assert_eq!(
        imported.last_plugin_config("root"),
        &json!({"allow": ["10.0.0.0/8"]})
    );
}

#[test]
fn resolves_site_includes_from_parent_folder() {
    let dir = TestDir::new().file("snippets/gone.conf", "return 410;");
    dir.write("sites-enabled/a", "server { include snippets/gone.conf; }");
    let imported = Imported::from_file(&dir, "sites-enabled/a");
    assert_eq!(imported.last_plugin_config("root")["status"], 410);
}

#[test]
fn blocks_location_with_unknown_missing_include() {
    let imported = Imported::from_text(
        "server {
            include /nowhere/options-ssl-nginx.conf;
            location / { include proxy_params; proxy_pass http://app; }
            location /staff/ { include staff.conf; proxy_pass http://app; }
            location /team/ { include rules/*.conf; proxy_pass http://app; }
        }",
    );
    // The import knows Certbot's file and `proxy_params`, which preserves the host.
    assert!(!imported.is_blocked("root"));
    assert_eq!(imported.resource("services", "app")["preserve_host"], true);
    // An unknown file might contain access rules.
    assert!(imported.is_blocked("staff"));
    assert!(imported.is_blocked("team"));
}

#[test]
fn ignores_missing_include_folder_only_if_local() {
    let dir = TestDir::new();
    let here = dir.path().display();
    let cases = [
        ("conf.d/*.conf".to_owned(), false),
        (format!("{here}/extra/*.conf"), false),
        // The parent folder is missing too, so the files may exist on another machine.
        (format!("{here}/elsewhere/conf.d/*.conf"), true),
    ];
    for (pattern, is_blocked) in cases {
        dir.write(
            "site.conf",
            &format!("server {{ include {pattern}; return 200; }}"),
        );
        let imported = Imported::from_file(&dir, "site.conf");
        assert_eq!(imported.is_blocked("root"), is_blocked, "{pattern}");
        assert!(imported.notes.contains("another machine"), "{pattern}");
    }
}

#[test]
fn accepts_non_utf8_file_with_crlf() {
    let dir = TestDir::new();

    // A UTF-8 byte order mark, followed by a comment in Latin-1.
    let file = b"\xef\xbb\xbf# caf\xe9\r\nserver {\r\n  return 410;\r\n}\r\n";
    std::fs::write(dir.path().join("site.conf"), file).unwrap();
    let plain = Imported::from_text("\nserver { return 410; }");
    assert_eq!(Imported::from_file(&dir, "site.conf").text, plain.text);
}

#[test]
fn rejects_included_file_in_utf16_without_mark() {
    let dir = TestDir::new()
        .file("site.conf", "server { include rules; return 410; }")
        .file("rules", "d\0e\0n\0y\0 \0a\0l\0l\0;\0");
    let message = crate::client::assert_exit_code(dir.run(&["import", "site.conf"]), 78).stderr;
    assert!(
        message.contains("rules:1: the file has a NUL byte, perhaps from UTF-16"),
        "{message}"
    );
}

#[test]
fn reports_cause_and_line_of_invalid_config() {
    let nested = format!("\n{}", "a {".repeat(1000));
    let cases = [
        (
            "\n\nserver {\n  return 200;\n",
            "site.conf:3: this block has no `}`",
        ),
        (
            "server {\n  return 200\n}",
            "site.conf:2: this directive has no `;`",
        ),
        (
            "server {\n  return 200 \"a;\n}",
            "site.conf:2: this quote is never closed",
        ),
        (
            "server {\n  listen ${PORT};\n}",
            "site.conf:2: `listen` needs a port",
        ),
        ("\ninclude site.conf;", "includes itself"),
        ("worker_processes 1;", "no `server`"),
        (&nested, "site.conf:2: blocks are nested"),
    ];
    for (text, expected) in cases {
        let error = error_of(&TestDir::new().file("site.conf", text));
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn limits_token_length() {
    let text = format!("server {{\nlocation ~ {} {{}} }}", "[:".repeat(5000));
    let output = TestDir::new()
        .file("site.conf", &text)
        .run(&["import", "site.conf"]);
    assert!(output.stderr.contains("site.conf:2: a token"), "{output:?}");
}

#[test]
fn limits_depth_of_includes() {
    let dir = TestDir::new().file("site.conf", "include 0;");
    // The file `0` includes `1`, which includes `2`, and so on.
    for number in 0..20 {
        dir.write(&number.to_string(), &format!("include {};", number + 1));
    }
    assert!(error_of(&dir).contains("nested more than 16 deep"));
}

#[test]
fn limits_total_size_of_includes() {
    let dir = TestDir::new().file("site.conf", "include 0;");

    // Twenty includes of a file of 1 MiB.
    dir.write("0", &"include 1;".repeat(20));
    dir.write("1", &format!("#{}", "-".repeat(1 << 20)));
    assert!(error_of(&dir).contains("more than 16 MiB"));
}
