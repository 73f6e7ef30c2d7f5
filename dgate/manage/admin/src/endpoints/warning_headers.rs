//! Encodes a change's warnings as `X-DGate-Warning` headers, for responses that cannot carry them
//! in the body.

use dgate_api::WARNING_HEADER;
use dgate_model::problem::Warning;
use http::{HeaderMap, HeaderValue};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

const MAX_WARNINGS: usize = 10;

/// Maximum size of all warnings. A proxy may reject a response head above 4 KiB, after the change
/// has been made.
const MAX_BYTES: usize = 3 * 1024;

const ENCODED: &AsciiSet = &CONTROLS.add(b'%');

/// Returns one header per warning up to the limits, plus a final header with the number of omitted
/// warnings.
pub(super) fn warning_headers(warnings: &[Warning]) -> HeaderMap {
    let mut texts = Vec::new();
    let mut bytes = 0;
    for Warning { key, detail } in warnings {
        let text = format!("{} {}: {detail}", key.kind, key.path());
        let text = utf8_percent_encode(&text, ENCODED).to_string();
        if texts.len() < MAX_WARNINGS && bytes + text.len() <= MAX_BYTES {
            bytes += text.len();
            texts.push(text);
        }
    }
    let omitted = warnings.len() - texts.len();
    if omitted > 0 {
        texts.push(format!(
            "omitted {omitted} of the warnings because of the header size limit: `dgate access` shows who has access now"
        ));
    }
    let mut headers = HeaderMap::new();
    for text in texts {
        if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
            headers.append(WARNING_HEADER, value);
        }
    }
    headers
}
