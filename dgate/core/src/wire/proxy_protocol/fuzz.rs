//! Fuzz target for the PROXY protocol parser. The input is the first bytes of a connection.

use super::{Addresses, MAX_HEADER, Parsed, V1, V2, parse, write_v1, write_v2};
use crate::fuzz::{FuzzTarget, cuts};

/// The `proxy_protocol` fuzz target.
pub const TARGET: FuzzTarget = FuzzTarget {
    name: "proxy_protocol",
    check,
    seeds: &[
        b"PROXY TCP4 192.0.2.1 198.51.100.1 4000 443\r\nGET / HTTP/1.1\r\n",
        b"PROXY TCP6 2001:db8::1 ::ffff:192.0.2.1 65535 0\r\n",
        b"PROXY TCP6 ::ffff:192.0.2.1 2001:db8::1 1 2\r\n",
        b"PROXY UNKNOWN a b\r\n",
        b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0POST",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x11\xc0\0\x02\x01\x0a\0\0\x01\x0f\xa0\x01\xbb\x04\0\x02\0\0\x16\x03",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x21\0\x240123456789abcdef0123456789abcdefport",
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x1efrom..toport\x20\0\x0f\x01\0\0\0\0\x21\0\x07TLSv1.3",
    ],
    words: &[
        V1, V2, b"\r\n", b" ", b":", b".", b"0", b"9", b"\0", b"\x03\0\x04", b"\x21", b"\xff",
    ],
};

fn check(input: &[u8]) {
    let full_result = parse(input);
    let needs_more_input = |parsed| matches!(parsed, Ok(Parsed::Undecided | Parsed::Partial));
    assert!(input.len() < MAX_HEADER || !needs_more_input(full_result));
    for reads in cuts(input) {
        let mut seen = 0;
        for read in reads {
            seen += read.len();
            let early = parse(&input[..seen]);
            assert!(
                needs_more_input(early) || early == full_result,
                "the result depends on read boundaries"
            );
            // The listener consumes the bytes after a `Partial` result, so they must all belong to
            // the header.
            if early == Ok(Parsed::Partial) {
                assert!(!matches!(
                    full_result,
                    Ok(Parsed::Absent | Parsed::Undecided)
                ));
                assert!(!matches!(full_result, Ok(Parsed::Header(_, length)) if length <= seen));
            }
        }
    }
    if let Ok(Parsed::Header(addresses, length)) = full_result {
        assert_eq!(parse(&input[..length]), full_result);
        assert_round_trip(addresses);
    }
}

fn assert_round_trip(addresses: Option<Addresses>) {
    let encoded_addresses = addresses.map(Addresses::with_matching_families);
    let expected = encoded_addresses.map(|encoded_addresses| {
        Addresses::new(encoded_addresses.source, encoded_addresses.destination)
    });
    assert_eq!(
        expected.map(|entry| entry.source),
        addresses.map(|entry| entry.source)
    );
    let tls = addresses.and_then(|entry| entry.tls);
    for (header, tls) in [(write_v1(addresses), None), (write_v2(addresses), tls)] {
        let expected = expected.map(|entry| Addresses { tls, ..entry });
        assert_eq!(parse(&header), Ok(Parsed::Header(expected, header.len())));
    }
}

#[test]
fn properties_hold_for_mutations() {
    TARGET.check_mutations(10_000);
}

#[test]
fn random_addresses_round_trip() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut address = || {
        if rng.bool() {
            (rng.u32(..).to_be_bytes(), rng.u16(..)).into()
        } else {
            ((rng.u128(..) >> rng.u8(..128)).to_be_bytes(), rng.u16(..)).into()
        }
    };
    for _ in 0..2_000 {
        assert_round_trip(Some(Addresses::new(address(), address())));
    }
}
