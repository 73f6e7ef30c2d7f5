//! Tests of the request keys that limits, traffic splits and the load balancer share.

use dgate_core::Exchange;
use dgate_core::authenticate::{hide, hide_cookies, hide_parameters};
use dgate_core::exchange::{Client, Identity};
use dgate_core::key::KeyHasher;
use dgate_core::upstream::HashKey;
use http::request::Parts;

fn request() -> (Exchange, Parts) {
    let mut client = Client::default();
    client.ip = Some([10, 0, 0, 1].into());
    let request = http::Request::get("/?key=k")
        .header("key", "k")
        .header("cookie", "a=b; key=k");
    (
        Exchange::new(client),
        request.body(()).unwrap().into_parts().0,
    )
}

/// Other values would move clients to different endpoints and refill their quotas.
#[test]
fn released_hashes_do_not_change() {
    let (ctx, head) = request();
    let mut ann = Identity::default();
    ann.name = "ann".into();
    ctx.set_identity(ann);
    for (by, placement, account) in [
        (
            "client_ip",
            Some(0xe7a7_7091_5e3a_6bb4_u64),
            0x8c3c_544d_9a82_3c72_7d3b_12ef_5f1d_dea7_u128,
        ),
        (
            "consumer",
            Some(0x8096_e52a_d559_ed80),
            0x5ca0_053c_8e5b_99c0_e3dc_fa9c_95c1_1877,
        ),
        (
            "header:key",
            Some(0x8b51_faab_f145_2e60),
            0xb135_cb2c_3866_013f_2436_8db0_896d_ac74,
        ),
        (
            "header:absent",
            None,
            0x8c3c_544d_9a82_3c72_7d3b_12ef_5f1d_dea7,
        ),
    ] {
        let key: HashKey = by.parse().unwrap();
        assert_eq!(
            key.hash_of(&ctx, &head.headers, &head.uri),
            placement,
            "{by}"
        );
        assert_eq!(
            key.client_hash("limit", &ctx, &head.headers, &head.uri),
            account,
            "{by}"
        );
        assert_eq!(
            KeyHasher::new(by.parse().unwrap()).shared("limit", &ctx, &head.headers),
            account,
            "{by}"
        );
    }
}

#[test]
fn a_hidden_credential_keeps_its_hash() {
    let (ctx, mut head) = request();
    let names = ["key".to_owned()];
    hide(
        &ctx,
        &mut head.headers,
        &http::HeaderName::from_static("key"),
    );
    hide_cookies(&ctx, &mut head.headers, &names);
    hide_parameters(&ctx, &mut head.uri, &names).unwrap();
    for by in ["header:key", "cookie:key", "query:key"] {
        let key: HashKey = by.parse().unwrap();
        assert_eq!(
            key.hash_of(&ctx, &head.headers, &head.uri),
            Some(0x8b51_faab_f145_2e60),
            "{by}"
        );
        assert_eq!(
            key.client_hash("limit", &ctx, &head.headers, &head.uri),
            0xb135_cb2c_3866_013f_2436_8db0_896d_ac74,
            "{by}"
        );
    }
}

#[test]
fn all_spellings_of_a_host_share_a_limit() {
    for name in ["host", "x-forwarded-host"] {
        let keys = KeyHasher::new(format!("header:{name}").parse().unwrap());
        let key_of = |host: &str| {
            let (ctx, mut head) = request();
            head.headers.insert(name, host.parse().unwrap());
            keys.shared("limit", &ctx, &head.headers)
        };
        for spelling in ["A.test", "a.test:80", "a.test.", "a.TEST.:080", "[a.test]"] {
            assert_eq!(key_of(spelling), key_of("a.test"), "{name}: {spelling}");
        }
        assert_eq!(key_of("[::A]:80"), key_of("[::a]"), "{name}");
        assert_ne!(key_of("[::a]"), key_of("[::b]"), "{name}");
        assert_ne!(key_of("a.test"), key_of("b.test"), "{name}");
    }
}
