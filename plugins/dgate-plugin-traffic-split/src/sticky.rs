//! Gives each client a fixed point, which decides its service.

use dgate_core::authenticate::shown;
use dgate_core::key::{Key, Keys};
use dgate_core::{Exchange, FieldError};
use http::{HeaderMap, HeaderValue, header};

pub(crate) struct Points {
    keys: Keys,
    /// With `=` after it.
    cookie: Option<String>,
}

impl Points {
    pub(crate) fn parse(by: &str) -> Result<Self, FieldError> {
        let cookie = by.strip_prefix("cookie:").filter(|name| !name.is_empty());
        let key = match (cookie, by.parse()) {
            (Some(_), _) => Key::Header(header::COOKIE),
            (None, Ok(key @ (Key::ClientIp | Key::Consumer | Key::Header(_)))) => key,
            _ => {
                return Err(FieldError::new(
                    "/sticky/by",
                    "expected `client_ip`, `consumer`, `header:NAME` or `cookie:NAME`",
                ));
            }
        };
        Ok(Self {
            keys: Keys::new(key),
            cookie: cookie.map(|name| format!("{name}=")),
        })
    }

    /// It is the same on all nodes. Credentials count even if a plugin has removed them.
    pub(crate) fn of(&self, ctx: &Exchange, headers: &HeaderMap) -> u64 {
        let mut own = HeaderMap::new();
        if let Key::Header(name) = self.keys.by() {
            let lines = shown(ctx, headers, name);
            let value = match &self.cookie {
                Some(start) => {
                    let mut pairs = lines
                        .iter()
                        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
                    pairs.find_map(|pair| {
                        HeaderValue::from_bytes(pair.trim_ascii().strip_prefix(start.as_bytes())?)
                            .ok()
                    })
                }
                None => lines.first().cloned(),
            };
            own.extend(value.map(|value| (name.clone(), value)));
        }
        self.keys.shared("traffic-split", ctx, &own) as u64
    }
}
