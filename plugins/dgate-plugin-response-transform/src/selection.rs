//! Selects the responses to transform, based on `statuses`, `content_types` and `from_files`.

use crate::ResponseTransformConfig;
use dgate_core::content::{FromFiles, MediaTypes};
use dgate_core::units::Statuses;
use dgate_core::{FieldError, Response};
use http::header::CONTENT_TYPE;
use http::{HeaderValue, StatusCode};

pub(crate) struct Selection {
    /// Empty for all statuses.
    statuses: Vec<Statuses>,
    /// `None` matches every response, even without a `Content-Type`.
    types: Option<MediaTypes>,
    from_files: Option<bool>,
}

impl Selection {
    pub(crate) fn new(config: &ResponseTransformConfig) -> Result<Self, FieldError> {
        let has_types = !config.content_types.is_empty();
        let text_fields = [
            ("charset", config.charset.is_some()),
            ("replace_text", !config.replace_text.is_empty()),
        ];
        for (field, is_set) in text_fields {
            if is_set && !has_types {
                let detail = format!("`{field}` needs `content_types`, such as `[text/html]`");
                return Err(FieldError::new(format!("/{field}"), detail));
            }
        }
        let types = MediaTypes::parse(&config.content_types)
            .map_err(|(at, detail)| FieldError::new(format!("/content_types/{at}"), detail))?;
        Ok(Self {
            statuses: config.statuses.clone(),
            types: has_types.then_some(types),
            from_files: config.from_files,
        })
    }

    pub(crate) fn contains(&self, res: &Response) -> bool {
        self.contains_with_status(res, res.status())
            && self.types.as_ref().is_none_or(|types| {
                let mut lines = res.headers().get_all(CONTENT_TYPE).iter();
                lines.any(|line| types.contains(line))
            })
    }

    /// Whether the response would match if it had `status`, ignoring its media type.
    pub(crate) fn contains_with_status(&self, res: &Response, status: StatusCode) -> bool {
        if !self.statuses.is_empty() && !self.statuses.iter().any(|range| range.contains(status)) {
            return false;
        }
        self.from_files.is_none_or(|requires_files| {
            requires_files == res.extensions().get::<FromFiles>().is_some()
        })
    }

    pub(crate) fn contains_type(&self, media_type: Option<&HeaderValue>) -> bool {
        let Some(types) = &self.types else {
            return true;
        };
        media_type.is_some_and(|media_type| types.contains(media_type))
    }
}
