//! Tests with tables of routes and the paths that they match.

mod indexed;
mod naive;

use http::{HeaderName, HeaderValue};

use super::*;
use dgate_pattern::path::{decode, normalize};

/// A route for tests. Its value is its name.
#[derive(Clone, Copy, Default)]
struct TestRoute<'a> {
    name: &'a str,
    path: &'a str,
    methods: &'a [&'a str],
    priority: i32,
    headers: &'a [(&'a str, &'a str)],
    query: &'a [(&'a str, &'a str)],
}

fn test_route<'a>(name: &'a str, path: &'a str) -> TestRoute<'a> {
    TestRoute {
        name,
        path,
        ..TestRoute::default()
    }
}

fn entry(route: TestRoute<'_>) -> Entry<String> {
    let methods = route
        .methods
        .iter()
        .map(|name| name.parse::<Method>().unwrap());
    Entry {
        name: route.name.to_owned(),
        pattern: Pattern::parse(route.path).unwrap(),
        priority: route.priority,
        methods: if route.methods.is_empty() {
            Methods::all()
        } else {
            methods.collect()
        },
        matchers: Matchers::parse(route.headers.iter().copied(), route.query.iter().copied())
            .unwrap(),
        query_string: None,
        value: route.name.to_owned(),
    }
}

fn router(routes: &[TestRoute<'_>]) -> Router<String> {
    Router::build(routes.iter().copied().map(entry).collect()).unwrap()
}

/// Routes a request and returns the route's name, `404`, or `405` followed by the allowed methods.
fn lookup(router: &Router<String>, method: &str, target: &str, headers: &[(&str, &str)]) -> String {
    let (path, query) = target
        .split_once('?')
        .map_or((target, None), |(p, q)| (p, Some(q)));
    let mut map = HeaderMap::new();
    for (name, value) in headers {
        map.append(
            name.parse::<HeaderName>().unwrap(),
            HeaderValue::from_str(value).unwrap(),
        );
    }
    let method = method.parse().unwrap();
    let path = normalize(path);
    match router.find(&Lookup {
        method: &method,
        path: &path,
        headers: &map,
        query,
    }) {
        Found::Route { value, .. } => value.clone(),
        Found::MethodNotAllowed(methods) => format!("405 {}", methods.allow_header()),
        Found::NotFound => "404".to_owned(),
    }
}

fn check(routes: &[TestRoute<'_>], expected: &[(&str, &str)]) {
    // The order of the declaration does not matter.
    for rotation in 0..routes.len() {
        let mut rotated = routes.to_vec();
        rotated.rotate_left(rotation);
        let router = router(&rotated);
        for (target, name) in expected {
            assert_eq!(lookup(&router, "GET", target, &[]), *name, "{target}");
        }
    }
}

#[test]
fn static_beats_parameter_beats_star_beats_rest_segment_by_segment() {
    check(
        &[
            test_route("static", "/a/b"),
            test_route("param", "/a/{x}"),
            test_route("star", "/a/*"),
            test_route("rest", "/a/**"),
        ],
        &[
            ("/a/b", "static"),
            ("/a/c", "param"),
            ("/a/b/c", "rest"),
            ("/a", "rest"),
            ("/a/", "rest"),
        ],
    );
    check(
        &[
            test_route("star", "/a/*"),
            test_route("rest", "/a/**"),
            test_route("all", "/**"),
        ],
        &[
            ("/a/b", "star"),
            ("/a/b/c", "rest"),
            ("/a", "rest"),
            ("/b", "all"),
            ("/", "all"),
            ("*", "404"),
        ],
    );
    check(
        &[test_route("early", "/a/{y}"), test_route("late", "/{x}/b")],
        &[
            ("/a/b", "early"),
            ("/a/z", "early"),
            ("/z/b", "late"),
            ("/z/z", "404"),
        ],
    );
    check(
        &[
            test_route("back", "/{x}/b/d"),
            test_route("dead-end", "/a/{y}/c"),
        ],
        &[("/a/b/d", "back"), ("/a/b/c", "dead-end")],
    );
    check(
        &[
            test_route("deep", "/a/b/**"),
            test_route("shallow", "/a/**"),
        ],
        &[
            ("/a/b/c", "deep"),
            ("/a/b", "deep"),
            ("/a/c", "shallow"),
            ("/a/bc", "shallow"),
        ],
    );
    check(
        &[
            test_route("named", "/files/{*path}"),
            test_route("other", "/files/index"),
        ],
        &[
            ("/files/index", "other"),
            ("/files/a", "named"),
            ("/files/a/b/c", "named"),
            ("/files", "404"),
            ("/files/", "404"),
            ("/files/a/", "named"),
        ],
    );
    check(
        &[test_route("mid", "/v/*/x"), test_route("par", "/v/{id}/x")],
        &[("/v/1/x", "par")],
    );
    check(
        &[test_route("mid", "/v/*/x"), test_route("deep", "/v/**")],
        &[("/v/1/x", "mid"), ("/v/1/y", "deep"), ("/v/1/2/x", "deep")],
    );
    check(
        &[test_route("root", "/"), test_route("one", "/*")],
        &[("/", "root"), ("/a", "one"), ("/a/b", "404")],
    );
    check(
        &[test_route("named", "/a/{*x}"), test_route("any", "/a/**")],
        &[("/a/b", "named"), ("/a", "any"), ("/a/", "any")],
    );
}

#[test]
fn matches_all_shapes_of_paths() {
    check(
        &[test_route("api", "/api/**")],
        &[
            ("/api", "api"),
            ("/api/", "api"),
            ("/api/x", "api"),
            ("/api/x/y", "api"),
            ("/apix", "404"),
            ("/ap", "404"),
            ("/API/x", "404"),
        ],
    );
    check(
        &[test_route("user", "/users/{id}")],
        &[
            ("/users/7", "user"),
            ("/users/a.b-c", "user"),
            ("/users", "404"),
            ("/users/", "404"),
            ("/users/7/", "404"),
            ("/users/7/x", "404"),
        ],
    );
    check(
        &[test_route("date", "/{month}-{year}")],
        &[
            ("/03-2024", "date"),
            ("/032024", "404"),
            ("/03-", "404"),
            ("/-2024", "404"),
            ("/03-2024/x", "404"),
        ],
    );
    check(
        &[
            test_route("plain", "/{id}"),
            test_route("mixed", "/{a}-{b}"),
            test_route("longer", "/{a}--{b}"),
        ],
        &[("/1-2", "mixed"), ("/12", "plain"), ("/1--2", "longer")],
    );
    check(
        &[
            test_route("bare", "/a"),
            test_route("slash", "/a/"),
            test_route("below", "/a//b"),
        ],
        &[
            ("/a", "bare"),
            ("/a/", "slash"),
            ("/a/b", "below"),
            ("//a///b", "below"),
            ("/a//", "slash"),
        ],
    );
    check(
        &[
            test_route("many", "/x"),
            test_route("many", "/y/{id}"),
            test_route("many", "/z/**"),
        ],
        &[
            ("/x", "many"),
            ("/y/1", "many"),
            ("/z/1/2", "many"),
            ("/w", "404"),
        ],
    );
}

#[test]
fn matching_is_on_the_normalized_path() {
    check(
        &[test_route("a", "/a/**"), test_route("b", "/b/**")],
        &[
            ("/a/../b/x", "b"),
            ("/b/./x", "b"),
            ("/a/%2e%2e/b/x", "b"),
            ("/a/x/z/%2E./../y", "a"),
            ("/../b/x", "b"),
            ("/b/..", "404"),
        ],
    );
    check(
        &[
            test_route("one", "/u/{id}"),
            test_route("two", "/u/{a}/{b}"),
            test_route("static", "/u/a/b"),
        ],
        &[
            ("/u/a%2Fb", "one"),
            ("/u/a%2fb", "one"),
            ("/u/a/b", "static"),
            ("/u/x%2Fy/z", "two"),
        ],
    );
    check(
        &[
            test_route("open", "/open/{x}"),
            test_route("closed", "/closed"),
        ],
        &[("/open/..%2Fclosed", "open")],
    );
    check(
        &[
            test_route("user", "/users/~me"),
            test_route("uml", "/münchen"),
        ],
        &[
            ("/%75sers/%7Eme", "user"),
            ("/users/~me", "user"),
            ("/m%C3%BCnchen", "uml"),
            ("/m%c3%bcnchen", "uml"),
        ],
    );
}

#[test]
fn higher_priority_wins_over_path_rules() {
    let wide = TestRoute {
        priority: 10,
        ..test_route("wide", "/**")
    };
    let wider = TestRoute {
        priority: 5,
        ..test_route("wider", "/a/**")
    };
    check(
        &[test_route("static", "/a/b"), wide, wider],
        &[("/a/b", "wide")],
    );
    let reads = TestRoute {
        methods: &["POST"],
        ..wide
    };
    check(
        &[test_route("static", "/a/b"), reads, wider],
        &[("/a/b", "wider"), ("/b", "405 POST")],
    );
}

#[test]
fn methods_fall_through_to_wider_routes() {
    let read = TestRoute {
        methods: &["GET"],
        ..test_route("read", "/m")
    };
    let write = TestRoute {
        methods: &["PUT", "DELETE"],
        ..test_route("write", "/m")
    };
    let table = router(&[read, write]);
    for (method, expected) in [
        ("GET", "read"),
        ("PUT", "write"),
        ("DELETE", "write"),
        ("POST", "405 GET, PUT, DELETE"),
        ("HEAD", "405 GET, PUT, DELETE"),
    ] {
        assert_eq!(lookup(&table, method, "/m", &[]), expected);
    }
    let table = router(&[
        TestRoute {
            path: "/m/x",
            ..read
        },
        test_route("rest", "/m/**"),
    ]);
    assert_eq!(
        (
            lookup(&table, "GET", "/m/x", &[]),
            lookup(&table, "POST", "/m/x", &[])
        ),
        ("read".into(), "rest".into())
    );
    // `Allow` lists the methods of all routes that match the path, specific or wide.
    let table = router(&[
        TestRoute {
            path: "/m/x",
            ..read
        },
        TestRoute {
            path: "/m/{y}",
            ..write
        },
        TestRoute {
            methods: &["PURGE"],
            ..test_route("rest", "/**")
        },
    ]);
    assert_eq!(
        lookup(&table, "POST", "/m/x", &[]),
        "405 GET, PUT, DELETE, PURGE"
    );
    // Explicit methods take precedence over all methods.
    let table = router(&[test_route("all", "/m"), read]);
    assert_eq!(
        (
            lookup(&table, "GET", "/m", &[]),
            lookup(&table, "PUT", "/m", &[])
        ),
        ("read".into(), "all".into())
    );
}

#[test]
fn matchers_decide_between_equal_paths_only() {
    let beta = TestRoute {
        headers: &[("x-beta", "1")],
        ..test_route("beta", "/p")
    };
    let both = TestRoute {
        query: &[("v", "2")],
        ..TestRoute {
            name: "both",
            ..beta
        }
    };
    let table = router(&[
        test_route("any", "/p"),
        beta,
        both,
        TestRoute {
            path: "/**",
            query: &[("v", "2")],
            ..test_route("wide", "")
        },
    ]);
    assert_eq!(lookup(&table, "GET", "/p", &[]), "any");
    assert_eq!(lookup(&table, "GET", "/p?v=2", &[]), "any");
    assert_eq!(lookup(&table, "GET", "/p", &[("X-Beta", "1")]), "beta");
    assert_eq!(lookup(&table, "GET", "/p?v=2", &[("X-Beta", "1")]), "both");
    assert_eq!(lookup(&table, "GET", "/q?v=2", &[]), "wide");
    assert_eq!(lookup(&table, "GET", "/q?v=3", &[]), "404");
    // A route whose matchers fail does not match the path.
    let table = router(&[TestRoute {
        methods: &["GET"],
        ..beta
    }]);
    assert_eq!(lookup(&table, "POST", "/p", &[]), "404");
    assert_eq!(lookup(&table, "POST", "/p", &[("x-beta", "1")]), "405 GET");
}

#[test]
fn parameters_are_named_by_their_own_route() {
    let table = router(&[
        TestRoute {
            methods: &["GET"],
            ..test_route("get", "/users/{id}")
        },
        TestRoute {
            methods: &["PUT"],
            ..test_route("put", "/users/{user}")
        },
        test_route("posts", "/users/{u}/posts/{post}"),
        test_route("date", "/d/{month}-{year}"),
        test_route("files", "/files/{*path}"),
        test_route("star", "/star/*/{x}/**"),
    ]);
    for (method, target, expected) in [
        ("GET", "/users/a%2Fb%20%C3%BC", &[("id", "a/b ü")][..]),
        ("PUT", "/users/7", &[("user", "7")]),
        ("GET", "/users/7/posts/9", &[("u", "7"), ("post", "9")]),
        ("GET", "/d/03-2024", &[("month", "03"), ("year", "2024")]),
        ("GET", "/files/x/y/z.txt", &[("path", "x/y/z.txt")]),
        ("GET", "//files//x//y/", &[("path", "/x//y/")]),
        ("GET", "/star/1/2/3/4", &[("x", "2")]),
    ] {
        let method = method.parse().unwrap();
        let path = normalize(target);
        let headers = HeaderMap::new();
        let lookup = Lookup {
            method: &method,
            path: &path,
            headers: &headers,
            query: None,
        };
        let Found::Route { params, .. } = table.find(&lookup) else {
            panic!("{target}")
        };
        assert!(!params.spilled());
        let decoded: Vec<_> = params
            .iter()
            .map(|(name, value)| (*name, decode(value).into_owned()))
            .collect();
        let expected: Vec<_> = expected
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        assert_eq!(decoded, expected, "{target}");
    }
}

#[test]
fn ambiguous_routes_are_conflicts() {
    let conflicts = |routes: &[TestRoute<'_>]| {
        let built = Router::build(routes.iter().copied().map(entry).collect());
        let conflicts = built.err().unwrap_or_default();
        conflicts
            .iter()
            .map(|c| format!("{} {} {} {}", c.name, c.path, c.other_name, c.other_path))
            .collect::<Vec<_>>()
    };
    let a = test_route("a", "/x/{id}");
    let b = test_route("b", "/x/{key}");
    assert_eq!(conflicts(&[b, a]), ["a /x/{id} b /x/{key}"]);
    let get = |route| TestRoute {
        methods: &["GET"],
        ..route
    };
    assert_eq!(
        conflicts(&[
            get(a),
            TestRoute {
                methods: &["PUT"],
                ..b
            }
        ]),
        [""; 0]
    );
    assert_eq!(
        conflicts(&[
            get(a),
            TestRoute {
                methods: &["PUT", "GET"],
                ..b
            }
        ]),
        ["a /x/{id} b /x/{key}"]
    );
    assert_eq!(conflicts(&[get(a), b]), [""; 0]);
    assert_eq!(conflicts(&[a, TestRoute { priority: 1, ..b }]), [""; 0]);
    assert_eq!(
        conflicts(&[
            a,
            TestRoute {
                headers: &[("x", "1")],
                ..b
            }
        ]),
        [""; 0]
    );
    let matched = |route| TestRoute {
        headers: &[("X-A", "1"), ("x-b", "2")],
        ..route
    };
    assert_eq!(
        conflicts(&[
            matched(a),
            TestRoute {
                headers: &[("x-b", "2"), ("x-a", "1")],
                ..b
            }
        ]),
        ["a /x/{id} b /x/{key}"]
    );
    assert_eq!(
        conflicts(&[
            test_route("a", "/m-{x}"),
            test_route("b", "/m-{y}"),
            test_route("c", "/ü"),
            test_route("d", "/%c3%bc"),
            test_route("e", "/**"),
            test_route("f", "/**")
        ]),
        ["a /m-{x} b /m-{y}", "c /ü d /%c3%bc", "e /** f /**"]
    );
    assert_eq!(
        conflicts(&[
            test_route("a", "/x"),
            test_route("b", "/x"),
            test_route("c", "/x")
        ]),
        ["a /x b /x", "a /x c /x", "b /x c /x"]
    );
    // A route for repeated slashes beside the one that also matches them.
    assert_eq!(
        conflicts(&[test_route("a", "/x/**"), test_route("b", "//x/**")]),
        [""; 0]
    );
    check(
        &[test_route("b", "/x/**"), test_route("a", "//x/**")],
        &[("/x/y", "b"), ("//x/y", "b")],
    );
    // Routes of different shapes, and a route that repeats itself.
    assert_eq!(
        conflicts(&[
            a,
            test_route("b", "/x/*"),
            test_route("c", "/x/{*p}"),
            test_route("d", "/x/**"),
            test_route("e", "/x/{a}.{b}")
        ]),
        [""; 0]
    );
    assert_eq!(
        conflicts(&[
            test_route("a", "/x"),
            test_route("a", "/x"),
            test_route("b", "/y")
        ]),
        [""; 0]
    );
    check(
        &[
            test_route("a", "/x"),
            test_route("a", "/x"),
            test_route("b", "/y"),
        ],
        &[("/x", "a"), ("/y", "b")],
    );
    assert_eq!(
        conflicts(&[
            a,
            TestRoute {
                path: "/x/{key}",
                ..a
            }
        ]),
        ["a /x/{id} a /x/{key}"]
    );
    let many: Vec<String> = (0..100).map(|n| format!("r{n}")).collect();
    assert_eq!(
        conflicts(
            &many
                .iter()
                .map(|name| test_route(name, "/x"))
                .collect::<Vec<_>>()
        )
        .len(),
        MAX_CONFLICTS
    );
}

#[test]
fn matches_among_ten_thousand_routes() {
    let table: Vec<_> = (0..10_000)
        .map(|n| (format!("r{n}"), format!("/group{}/item{n}/{{id}}", n % 10)))
        .collect();
    let routes: Vec<_> = table
        .iter()
        .map(|(name, path)| test_route(name, path))
        .collect();
    let router = router(&routes);
    for n in (0..10_000).step_by(7) {
        assert_eq!(
            lookup(&router, "GET", &format!("/group{}/item{n}/x", n % 10), &[]),
            format!("r{n}")
        );
    }
    assert_eq!(lookup(&router, "GET", "/group1/item2/x", &[]), "404");
}

#[test]
fn many_header_conditions_select_the_same_route_as_a_scan() {
    let names: Vec<_> = (0..40).map(|number| format!("r{number:02}")).collect();
    let values: Vec<_> = (0..40)
        .map(|number| format!("t{}", number * 7 % 23))
        .collect();
    let mut conditions: Vec<_> = values
        .iter()
        .map(|value| [("x-tenant", value.as_str())])
        .collect();
    conditions[10] = [("x-tenant", "/^t2/")];
    conditions[30] = [("x-other", "t1")];
    let requested: Vec<_> = (0..25).map(|number| format!("t{number}")).collect();
    for path in ["/a", "/**"] {
        let routes: Vec<_> = names
            .iter()
            .zip(&conditions)
            .map(|(name, headers)| TestRoute {
                headers,
                // Routes with the same condition need different priorities.
                priority: i32::from(name.as_str() >= "r23"),
                ..test_route(name, path)
            })
            .collect();
        let router = router(&routes);
        for first in &requested {
            for second in &requested {
                let headers = [
                    ("x-tenant", first.as_str()),
                    ("x-tenant", second.as_str()),
                    ("x-other", second.as_str()),
                ];
                let matches = |route: &&TestRoute<'_>| {
                    let (name, condition) = route.headers[0];
                    let mut sent = headers.iter().filter(|(other, _)| *other == name);
                    sent.any(|(_, value)| {
                        *value == condition || condition == "/^t2/" && value.starts_with("t2")
                    })
                };
                let best = routes
                    .iter()
                    .filter(matches)
                    .min_by_key(|route| (-route.priority, route.name));
                let expected = best.map_or("404", |route| route.name);
                assert_eq!(
                    lookup(&router, "GET", "/a", &headers),
                    expected,
                    "{headers:?}"
                );
            }
        }
    }
}

#[test]
fn a_path_without_hosts_is_near_the_routes_of_all_hosts() {
    let scoped = |name, host, path| ScopedEntry {
        hosts: vec![dgate_pattern::host::DomainPattern::parse(host).unwrap()],
        audience: Arc::default(),
        entry: entry(test_route(name, path)),
    };
    let near = |router: &HostRouter<String>, path: &str| {
        let mut names = Vec::new();
        router.near(&[], &Pattern::parse(path).unwrap(), &mut |name| {
            names.push(name.clone())
        });
        names.sort();
        names.join(" ")
    };
    let routes = vec![
        scoped("all", "a.test", "/**"),
        scoped("api", "*.b.test", "/api/**"),
        scoped("item", "/^c/", "/{shop}/item"),
        scoped("item2", "d.test", "/api/item"),
        scoped("other", "d.test", "/other"),
        scoped("regex", "e.test", "~item$"),
        scoped("web", "*.b.test", "/web"),
    ];
    let (router, _) = HostRouter::default().with_changes(Vec::new(), routes);
    assert_eq!(near(&router, "/api/item"), "all api item item2 regex");
    assert_eq!(near(&router, "/{name}"), "all api other regex web");
    let removed = vec![
        scoped("all", "a.test", "/**"),
        scoped("api", "*.b.test", "/api/**"),
    ];
    let (router, _) = router.with_changes(removed, vec![scoped("new", "a.test", "/api")]);
    assert_eq!(near(&router, "/api/item"), "item item2 new regex");
    assert_eq!(near(&router, "/web"), "regex web");
}
