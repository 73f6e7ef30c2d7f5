//! Tests of how nginx directives are translated into resources.

use super::Imported;
use dgate_tests::process::TestDir;
use serde_json::json;

#[test]
fn what_may_restrict_access_closes_its_route() {
    let closing = [
        "fastcgi_pass unix:/run/php.sock;",
        "if ($cookie_staff ~ 'a;b') { return 403; }",
        "if ($http_x_forwarded_for = 10.0.0.1) { return 403; }",
        "valid_referers none; if ($invalid_referer) { return 403; }",
        "limit_req zone=elsewhere;",
        "auth_request /check$uri;",
        "allow office; deny all;",
        "set_real_ip_from 10.0.0.1; deny 10.0.0.2;",
        "rewrite ^ /closed1/again last;",
        "if ($args ~ <script) { return 403; }",
        "set $args a=1; if ($arg_a) { return 403; }",
        "if ($by_two_headers) { return 403; }",
        "if ($by_anywhere) { return 403; }",
        "if ($by_alternative) { return 403; }",
        "if ($by_header_first) { return 403; }",
        "if ($http_a ~ '^(a(?!b))c') { return 403; }",
        "if ($http_a ~ '^(a(?!b))+') { return 403; }",
        "if ($http_x_request_id = '') { return 403; }",
        "if ($http_x_consumer_id) { return 403; }",
        "if ($http_x_remote_addr) { return 403; }",
        "if ($http_connection ~ a) { return 403; }",
        "if ($request_method ~ ^P) { return 403; }",
        "if ($uri !~ a++b) { return 403; }",
        "header_filter_by_lua_block { ngx.exit(403) }",
        "auth_request /fixed;",
    ];
    let mut text = String::from(
        "map $request_method:$http_a $by_anywhere { ~T:a 1; }
        map $request_method:$http_a $by_alternative { ~^GET:a|b 1; }
        map $http_a:$request_method $by_header_first { ~^a:GET 1; }
        map $http_a$http_b $by_two_headers { 12 1; }
        server {
            location = /fixed { proxy_set_header X-Original-URI $pid; proxy_pass http://auth; }
            location / { proxy_pass http://app; }\n",
    );
    for (number, directives) in closing.iter().enumerate() {
        let directives = directives.replace("closed1", &format!("closed{number}"));
        text += &format!("location /closed{number}/ {{ {directives} }}\n");
    }
    let imported = Imported::from_text(&(text + "}"));
    assert!(!imported.is_closed("root"));
    for (number, directives) in closing.iter().enumerate() {
        assert!(
            imported.is_closed(&format!("closed{number}")),
            "{directives}"
        );
    }
}

#[test]
fn a_server_on_one_address_of_a_shared_port_is_closed() {
    let imported = Imported::from_text(
        "server { listen 80; server_name public.test; return 200; }
        server { listen 127.0.0.1:80; server_name inner.test; return 200; }",
    );
    assert!(imported.is_closed("inner-test"));
    assert!(!imported.is_closed("public-test"));
}

#[test]
fn what_may_restrict_access_to_a_server_closes_it() {
    let sources = [
        "server { listen 80; return 200; } server { listen 192.0.2.1:80; server_name a.test; return 403; }",
        "server { set_real_ip_from balancer.test; deny 10.0.0.1; }",
        "server { underscores_in_headers on; if ($http_x_debug) { return 403; } }",
        "http { include blocked/*.conf; server { return 200; } }",
        "server { listen 443; ssl_verify_client on; return 200; } server { listen 443 ssl; server_name a.test; }",
    ];
    for source in sources {
        assert!(Imported::from_text(source).is_closed("root"), "{source}");
    }
}

#[test]
fn tls_settings_that_refuse_nothing_more_leave_a_server_open() {
    for directives in [
        "listen 443 ssl; ssl_protocols TLSv1.2 TLSv1.3;",
        "listen 443 ssl; ssl_verify_depth 0;",
        "listen 80; ssl_protocols TLSv1.3;",
    ] {
        let imported = Imported::from_text(&format!("server {{ {directives} return 200; }}"));
        assert!(!imported.is_closed("root"), "{directives}");
    }
}

#[test]
fn the_depth_of_client_certificates_is_kept() {
    let authority = rcgen::generate_simple_self_signed(["ca.test".to_owned()]).unwrap();
    let dir = TestDir::new().file("ca.pem", &authority.cert.pem());
    for (depth, expected) in [
        ("", json!(1)),
        ("ssl_verify_depth 2;", json!(2)),
        ("ssl_verify_depth 10;", json!(null)),
    ] {
        let site = format!(
            "server {{ listen 443 ssl; ssl_verify_client on; ssl_client_certificate ca.pem; {depth} return 200; }}"
        );
        dir.write("site.conf", &site);
        let imported = Imported::from_file(&dir, "site.conf");
        let mtls = &imported.config["resources"]["domains"][0]["mtls"];
        assert_eq!(mtls["max_depth"], expected, "{}", imported.text);
        assert!(!imported.is_closed("root"), "{}", imported.text);
    }
}

#[test]
fn one_server_that_requires_tls_1_3_decides_for_all() {
    let imported = Imported::from_text(
        "server { listen 443 ssl; return 200; }
        server { listen 443; server_name a.test; ssl_protocols TLSv1.3; return 200; }",
    );
    assert_eq!(imported.config["proxy"]["tls"]["min_version"], "1.3");
    assert!(imported.notes.contains("applies to all servers"));
    assert!(!imported.text.contains("status: 500"));
}

#[test]
fn header_buffers_become_limits() {
    let imported = Imported::from_text("server { large_client_header_buffers 8 32k; }");
    let limits = &imported.config["proxy"]["limits"];
    assert_eq!(limits["max_uri"], "32KiB");
    assert_eq!(limits["max_header_bytes"], "256KiB");
}

#[test]
fn rules_that_refuse_a_trusted_network_need_real_ip_recursive() {
    let cases = [
        ("allow 192.0.2.1; deny all;", true),
        ("deny 10.0.0.7;", true),
        ("if ($remote_addr = 10.0.0.7) { return 403; }", true),
        ("deny 192.0.2.1;", false),
        ("allow 10.0.0.0/8; deny all;", false),
        ("real_ip_recursive on; allow 192.0.2.1; deny all;", false),
        (
            "real_ip_header CF-Connecting-IP; allow 192.0.2.1; deny all;",
            false,
        ),
    ];
    for (rules, is_closed) in cases {
        let imported = Imported::from_text(&format!(
            "set_real_ip_from 10.0.0.0/8; real_ip_header X-Forwarded-For;
            server {{ {rules} location / {{ proxy_pass http://app; }} }}"
        ));
        assert_eq!(imported.is_closed("root"), is_closed, "{rules}");
    }
}

#[test]
fn the_scheme_that_a_proxy_reports_can_redirect_but_not_refuse() {
    for (response, is_closed) in [("301 https://a.test/", false), ("403", true)] {
        let imported = Imported::from_text(&format!(
            "set_real_ip_from 10.0.0.0/8;
            server {{ if ($http_x_forwarded_proto != https) {{ return {response}; }} return 200; }}"
        ));
        assert_eq!(
            imported.text.contains("status: 500"),
            is_closed,
            "{response}"
        );
    }
}

#[test]
fn client_certificates_of_one_server_leave_the_others_open() {
    let imported = Imported::from_text(
        "server { listen 443 ssl; server_name open.test; return 200; }
        server { listen 443 ssl; server_name staff.test; ssl_verify_client on; return 200; }",
    );
    let expected = json!({"name": "other-hosts", "patterns": ["*"], "priority": -1});
    assert_eq!(imported.resource("domains", "other-hosts"), &expected);
}

#[test]
fn a_server_that_rejects_handshakes_serves_nothing() {
    let source = "server { listen 443 ssl; ssl_reject_handshake on; return 200; }";
    assert_eq!(Imported::from_text(source).answer("root")["status"], 403);
}

#[test]
fn the_smallest_limit_on_the_way_applies_to_a_body() {
    let imported = Imported::from_text(
        "server {
            client_max_body_size 9m;
            location /small { client_max_body_size 1k; rewrite ^ /large last; }
            location /large { proxy_pass http://app; }
        }",
    );
    assert_eq!(imported.config["proxy"]["limits"]["max_body"], "1KiB");
    assert!(imported.route("small")["max_body"].is_null());
    assert_eq!(imported.route("large")["max_body"], "9MiB");
}

#[test]
fn streams_that_share_a_port_are_left_out() {
    let imported = Imported::from_text(
        "stream {
            server { listen 5432; proxy_pass 10.0.0.5:5432; }
            server { listen 192.0.2.1:5432; deny all; proxy_pass 10.0.0.5:5432; }
            server { listen 6379; proxy_pass 10.0.0.5:6379; }
        }",
    );
    let stream = json!({"name": "port-6379", "ports": [6379], "service": "port-6379"});
    assert_eq!(imported.config["resources"]["streams"], json!([stream]));
}

#[test]
fn address_rules_keep_their_order() {
    let imported = Imported::from_text(
        "server { location / { allow 10.0.0.1; deny 10.0.0.0/30; proxy_pass http://app; } }",
    );
    let expected = json!({"deny": ["10.0.0.2/31", "10.0.0.0"]});
    assert_eq!(imported.answer("root"), &expected);
}

#[test]
fn auth_request_keeps_its_headers_and_its_login_page() {
    let imported = Imported::from_text(
        "server {
            location = /check { internal; proxy_pass http://auth:9091/verify; proxy_set_header X-Original-URI $request_uri; }
            location @login { return 302 https://login.test/; }
            location / {
                auth_request /check;
                auth_request_set $user $upstream_http_x_user_id;
                proxy_set_header X-User-ID $user;
                error_page 401 = @login;
                proxy_pass http://app;
            }
        }",
    );
    let expected = json!({
        "address": "http://auth:9091/verify",
        "style": "auth_request",
        "client_headers": [],
        "upstream_headers": ["x-user-id"],
        "sign_in": "https://login.test/",
        "sign_in_cookies": false,
    });
    assert_eq!(imported.answer("root"), &expected);
    assert_eq!(imported.answer("check")["status"], 404);
}

#[test]
fn the_source_of_an_index_script_is_not_served() {
    let imported = Imported::from_text(
        r"server { root /srv; index index.php index.html; location ~ \.php$ { fastcgi_pass php:9000; } }",
    );
    assert_eq!(imported.answer("root"), &json!({"root": "/srv"}));
    assert!(imported.is_closed("php"));
}

#[test]
fn a_stream_keeps_its_clients_or_is_left_out() {
    let imported = Imported::from_text(
        "stream {
            upstream db { server 10.0.0.5:5432; }
            server { listen 5432; allow 10.0.0.0/8; deny all; proxy_pass db; }
            server { listen 53 udp; proxy_pass 10.0.0.6:53; }
        }",
    );
    let stream = json!({"name": "db", "ports": [5432], "service": "db", "clients": ["10.0.0.0/8"]});
    assert_eq!(imported.config["resources"]["streams"], json!([stream]));
    assert!(
        imported.notes.contains("site.conf:4: `listen`"),
        "{}",
        imported.notes
    );
}

#[test]
fn services_of_a_server_without_a_name_are_named_after_their_upstreams() {
    let imported = Imported::from_text(
        "server {
            location / { proxy_pass http://127.0.0.1:8001; }
            location /api { proxy_pass http://unix:/run/shop.sock; }
        }",
    );
    assert_eq!(imported.route("root")["service"], "localhost-8001");
    assert_eq!(imported.route("api")["service"], "shop");
}

#[test]
fn auth_request_follows_try_files_to_a_named_location() {
    let imported = Imported::from_text(
        "server {
            location = /check { internal; try_files /dev/null @app; }
            location = /strict { internal; try_files /dev/null @picky; }
            location /a { auth_request /check; try_files /dev/null @app; }
            location /b { auth_request /strict; try_files /dev/null @app; }
            location @app { proxy_pass http://app:3000; }
            location @picky { if ($http_a) { return 403; } proxy_pass http://app:3000; }
        }",
    );
    assert_eq!(imported.answer("a")["address"], "http://app:3000/check");
    assert!(imported.is_closed("b"));
}
