//! Content negotiation between a JSON error and a custom error page, based on `Accept` (RFC 9110
//! §12.5.1).

use dgate_core::content::{essence, weighted_items};
use http::HeaderValue;

/// Whether the client prefers JSON to the page's media type, by quality value and then by
/// specificity.
pub(crate) fn prefers_json(accept: &HeaderValue, page: &[u8]) -> bool {
    let page = &*media_type(page);
    let json = preference(accept, "application/*", is_json);
    let group = format!("{}/*", page.split('/').next().unwrap_or_default());
    !is_json(page) && json.quality > 0 && json > preference(accept, &group, |name| name == page)
}

/// Whether serving a page of this type depends on `Accept`. JSON pages are served to all clients.
pub(crate) fn is_negotiable(page: &[u8]) -> bool {
    !is_json(&media_type(page))
}

/// A `Content-Type` in lower case and without its parameters.
fn media_type(content_type: &[u8]) -> String {
    essence(&String::from_utf8_lossy(content_type)).to_ascii_lowercase()
}

fn is_json(name: &str) -> bool {
    name == "application/json" || name.starts_with("application/") && name.ends_with("+json")
}

/// A client's preference for a media type, ordered by quality first.
#[derive(Default, PartialEq, PartialOrd)]
struct Preference {
    /// In thousandths.
    quality: u16,
    /// 0 for `*/*`, 1 for a group such as `text/*`, and 2 for the type itself.
    specificity: u8,
}

/// The preference from the most specific range that matches a type.
fn preference(accept: &HeaderValue, group: &str, is_type: impl Fn(&str) -> bool) -> Preference {
    let ranges = weighted_items(accept).filter_map(|(name, weight)| {
        let name = &*String::from_utf8_lossy(name).to_ascii_lowercase();
        let specificity = if is_type(name) {
            2
        } else if name == group {
            1
        } else if name == "*/*" {
            0
        } else {
            return None;
        };
        Some(Preference {
            quality: (weight * 1000.0) as u16,
            specificity,
        })
    });
    ranges
        .max_by_key(|range| (range.specificity, range.quality))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_clients_that_ask_for_json_get_it() {
        for (accept, json) in [
            (
                "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
                false,
            ),
            ("*/*", false),
            ("", false),
            ("image/webp,image/*", false),
            ("application/json, text/html", false),
            ("application/json;q=0, */*;q=0", false),
            ("Application/JSON", true),
            ("application/json, text/plain, */*", true),
            ("application/vnd.api+json", true),
            ("text/html; q=0.5, application/problem+json", true),
            ("text/html;q=0, */*", true),
        ] {
            assert_eq!(
                prefers_json(
                    &HeaderValue::from_static(accept),
                    b"text/html; charset=utf-8"
                ),
                json,
                "{accept}"
            );
        }
        let json = HeaderValue::from_static("application/json");
        assert!(!prefers_json(&json, b"application/json"));
    }
}
