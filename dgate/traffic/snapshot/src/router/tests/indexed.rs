//! Compares searches that use the index of conditions with searches that try every route.

use super::super::*;
use super::naive::Lcg;

const TENANTS: usize = 30;
const PATTERNS: [&str; 6] = ["/**", "/a/**", "/A/**", "/a/b", "/a/B/", "/a/{*rest}"];
const PATHS: [&str; 7] = ["/x", "/a", "/A/b", "/a/b", "/a/b/", "/a/B", "/a/B/"];

/// Returns a route whose value is `number`.
fn random_route(number: usize, random: &mut Lcg) -> ScopedEntry<usize> {
    let tenant = format!("t{}", random.below(TENANTS));
    let cookie = format!(r"/\btenant={tenant}(;|$)/");
    let mut headers: Vec<(&str, &str)> = Vec::new();
    let mut query: Vec<(&str, &str)> = Vec::new();
    match random.below(100) {
        0 => {}
        1..30 => headers.push(("x-tenant", tenant.as_str())),
        30..55 => headers.push(("cookie", cookie.as_str())),
        55..80 => query.push(("tenant", tenant.as_str())),
        _ => {
            headers.push(("x-tenant", "//"));
            query.push(("tenant", tenant.as_str()));
        }
    }
    let path = PATTERNS[number % PATTERNS.len()];
    ScopedEntry {
        hosts: Vec::new(),
        audience: Arc::default(),
        entry: Entry {
            name: format!("r{number}"),
            pattern: Pattern::parse(path).unwrap(),
            priority: random.pick(&[0, 1, 2]),
            methods: Methods::all(),
            matchers: Matchers::parse(headers, query).unwrap(),
            query_string: None,
            value: number,
        },
    }
}

/// Returns headers and a query, in which names can repeat.
fn random_fields(random: &mut Lcg) -> (HeaderMap, String) {
    let mut headers = HeaderMap::new();
    let mut parameters = Vec::new();
    for _ in 0..random.below(6) {
        let tenant = format!("t{}", random.below(TENANTS));
        match random.below(3) {
            0 => {
                headers.append("x-tenant", tenant.parse().unwrap());
            }
            1 => {
                headers.append("cookie", format!("a=b; tenant={tenant}").parse().unwrap());
            }
            _ => parameters.push(format!("tenant={tenant}")),
        }
    }
    (headers, parameters.join("&"))
}

#[test]
fn the_index_of_conditions_changes_no_result() {
    let mut random = Lcg(1);
    let mut ambiguous = 0;
    for _ in 0..5 {
        let routes = (0..240).map(|number| random_route(number, &mut random));
        // Conflicting routes still have an order.
        let (router, _) = HostRouter::default().with_changes(Vec::new(), routes.collect());
        for _ in 0..400 {
            let (headers, query) = random_fields(&mut random);
            let query = Some(query.as_str());
            let path = random.pick(&PATHS);
            let meets = |conditions: Option<&Conditions>, _: &usize| {
                conditions.is_none_or(|all| all.matchers.matches(&headers, query))
            };
            let is_protected = |conditions: Option<&Conditions>, number: &usize| {
                number % 5 < 3 && meets(conditions, number)
            };
            let fields = RequestFields {
                headers: &headers,
                query,
            };
            let [indexed, scanned] = [Some(fields), None].map(|fields| {
                let method = Method::GET;
                let selected = router
                    .search_with_fields("", &method, path, fields, &meets)
                    .ok();
                let other = router.search_ignoring_case(
                    "",
                    &method,
                    path,
                    fields,
                    selected.as_ref(),
                    &is_protected,
                );
                (selected.map(|found| *found.value()), other.copied())
            });
            assert_eq!(indexed, scanned, "{path} {query:?} {headers:?}");
            let (_, other) = scanned;
            ambiguous += usize::from(other.is_some());
        }
    }
    assert!(ambiguous > 50, "{ambiguous}");
}
