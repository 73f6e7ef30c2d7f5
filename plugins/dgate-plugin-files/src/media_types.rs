//! Chooses a file's `Content-Type` by its extension.

use dgate_core::FieldError;
use dgate_core::content::file_media_type;
use http::HeaderValue;
use std::collections::BTreeMap;

/// The key of `types` that stands for all unlisted files.
const OTHERS: &str = "*";

/// The `types` and `default_type` settings.
#[derive(Clone, Debug)]
pub(crate) struct MediaTypes {
    /// The configured types, by lowercase extension.
    listed: BTreeMap<String, HeaderValue>,
    uses_built_in: bool,
    default: HeaderValue,
}

impl MediaTypes {
    pub(crate) fn new(
        types: &BTreeMap<String, String>,
        default_type: Option<&str>,
    ) -> Result<Self, FieldError> {
        let default = HeaderValue::from_bytes(
            default_type
                .unwrap_or("application/octet-stream")
                .as_bytes(),
        )
        .map_err(|_| FieldError::new("/default_type", "invalid header value"))?;
        let mut listed = BTreeMap::new();
        for (extension, media_type) in types {
            let pointer = format!("/types/{}", extension.replace('~', "~0").replace('/', "~1"));
            let is_extension =
                !extension.is_empty() && !extension.contains(['.', '/', '*', ' ', ',']);
            if !is_extension && extension != OTHERS {
                let detail = "expected one extension without a dot, such as `html`, or `*` for all other files";
                return Err(FieldError::new(pointer, detail));
            }
            let value = HeaderValue::from_bytes(media_type.as_bytes()).ok();
            let value = value.filter(|_| media_type.contains('/')).ok_or_else(|| {
                FieldError::new(pointer, "expected a media type, such as `text/plain`")
            })?;
            listed.insert(extension.to_ascii_lowercase(), value);
        }
        let others = listed.remove(OTHERS);
        if others.is_some() && default_type.is_some() {
            let detail =
                "has no effect, because `*` in `types` covers all other files: remove one of them";
            return Err(FieldError::new("/default_type", detail));
        }
        Ok(Self {
            listed,
            uses_built_in: others.is_none(),
            default: others.unwrap_or(default),
        })
    }

    pub(crate) fn content_type(&self, name: &str) -> HeaderValue {
        if !self.listed.is_empty()
            && let Some((_, extension)) = name.rsplit_once('.')
            && let Some(listed) = self.listed.get(&extension.to_ascii_lowercase())
        {
            return listed.clone();
        }
        let built_in = self.uses_built_in.then(|| built_in_content_type(name));
        built_in.flatten().unwrap_or_else(|| self.default.clone())
    }
}

/// Returns the media type, adding a charset for text that browsers would otherwise read as Latin-1.
/// HTML, XML and CSS can declare their own encoding.
fn built_in_content_type(name: &str) -> Option<HeaderValue> {
    Some(HeaderValue::from_static(match file_media_type(name)? {
        "text/plain" => "text/plain; charset=utf-8",
        "text/markdown" => "text/markdown; charset=utf-8",
        "text/javascript" | "application/javascript" => "text/javascript; charset=utf-8",
        value => value,
    }))
}
