//! Legacy hash formats produced by `htpasswd` and `openssl passwd`. They are cheap to brute-force,
//! so DGate verifies them but never creates them.

use data_encoding::BASE64;
use md5::{Digest, Md5};
use sha1::Sha1;

const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/// Hashes a password using the same method and salt as `stored`. Returns `None` unless `stored` is
/// an `$apr1$`, `$1$` or `{SHA}` hash.
pub(super) fn rehash(password: &str, stored: &str) -> Option<String> {
    if stored.starts_with("{SHA}") {
        return Some(format!("{{SHA}}{}", BASE64.encode(&Sha1::digest(password))));
    }
    let method = ["$apr1$", "$1$"]
        .into_iter()
        .find(|method| stored.starts_with(method))?;
    let (salt, _) = stored[method.len()..]
        .split_once('$')
        .filter(|(salt, _)| salt.len() <= 8)?;
    let digest = md5_crypt(password.as_bytes(), method, salt.as_bytes());
    Some([method, salt, "$", &digest].concat())
}

/// Implements FreeBSD's MD5-crypt. Apache's variant differs only in the method prefix.
fn md5_crypt(password: &[u8], method: &str, salt: &[u8]) -> String {
    let alternate_sum = Md5::digest([password, salt, password].concat());
    let mut first = [password, method.as_bytes(), salt].concat();
    first.extend(alternate_sum.iter().cycle().take(password.len()));
    let mut bits = password.len();
    while bits > 0 {
        first.push(if bits & 1 == 1 { 0 } else { password[0] });
        bits >>= 1;
    }
    let mut sum = Md5::digest(first);
    for round in 0..1000 {
        let (start, end) = if round % 2 == 1 {
            (password, &sum[..])
        } else {
            (&sum[..], password)
        };
        let skip_every = |divisor: u32, part| if round % divisor == 0 { &[][..] } else { part };
        sum = Md5::digest([start, skip_every(3, salt), skip_every(7, password), end].concat());
    }
    // MD5-crypt encodes the digest bytes in this fixed order, six bits per character.
    let groups: [&[usize]; 6] = [
        &[0, 6, 12],
        &[1, 7, 13],
        &[2, 8, 14],
        &[3, 9, 15],
        &[4, 10, 5],
        &[11],
    ];
    let digits = groups.iter().flat_map(|group| {
        let value = group
            .iter()
            .fold(0, |value, at| value << 8 | usize::from(sum[*at]));
        (0..=group.len()).map(move |digit| char::from(ALPHABET[value >> (6 * digit) & 63]))
    });
    digits.collect()
}
