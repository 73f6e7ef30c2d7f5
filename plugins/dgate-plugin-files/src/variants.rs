//! Chooses among the precompressed variants of a file, such as `app.js.br` beside `app.js`.

use crate::root::{Entry, OpenFile, Root};
use dgate_core::content::accepted_encodings;
use http::HeaderMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

/// Content codings and their file extensions. Among equal weights, the first one wins.
const CODINGS: [(&str, &str); 3] = [("zstd", ".zst"), ("br", ".br"), ("gzip", ".gz")];

/// Returns the name of the file that `name` may be a precompressed variant of.
pub(crate) fn uncompressed_name(name: &str) -> Option<&str> {
    CODINGS
        .iter()
        .find_map(|(_, extension)| name.strip_suffix(extension))
}

pub(crate) struct Variant {
    pub(crate) coding: &'static str,
    pub(crate) file: Arc<OpenFile>,
}

/// Whether the file was modified after its variant. Compressors copy the file's modification time,
/// but some truncate it to seconds or milliseconds.
fn is_outdated(variant: &Metadata, original: &Metadata) -> bool {
    let (Ok(variant_time), Ok(original_time)) = (variant.modified(), original.modified()) else {
        return true;
    };
    let resolution = if variant.mtime_nsec() == 0 {
        Duration::from_secs(1)
    } else {
        Duration::from_millis(1)
    };
    original_time
        .duration_since(variant_time)
        .is_ok_and(|lag| lag >= resolution)
}

/// Opens the variant that the client prefers. Returns `None` if the uncompressed file should be
/// sent.
pub(crate) async fn open_preferred(
    root: &Root,
    name: &str,
    original: &Metadata,
    request: &HeaderMap,
) -> Option<Variant> {
    let mut ranked = CODINGS.map(|(coding, extension)| (coding, extension, 0.0_f32));
    let mut identity_weight = 0.0;
    for (mut listed, listed_weight) in accepted_encodings(request) {
        if listed.eq_ignore_ascii_case(b"identity") {
            identity_weight = listed_weight;
        } else if listed.eq_ignore_ascii_case(b"x-gzip") {
            listed = b"gzip";
        }
        for (coding, _, weight) in &mut ranked {
            if listed.eq_ignore_ascii_case(coding.as_bytes()) {
                *weight = listed_weight.max(*weight);
            }
        }
    }
    ranked.sort_by(|(_, _, first), (_, _, second)| second.total_cmp(first));
    for (coding, extension, weight) in ranked {
        if weight <= 0.0 || weight < identity_weight {
            break;
        }
        // An unreadable variant is skipped.
        if let Ok(Entry::File(file)) = root.open(&[name, extension].concat()).await
            && !is_outdated(&file.metadata, original)
        {
            return Some(Variant { coding, file });
        }
    }
    None
}
