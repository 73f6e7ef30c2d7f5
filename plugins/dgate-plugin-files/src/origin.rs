//! Implements `redirect_origin`, which turns a trailing-slash redirect such as `/docs/` into an
//! absolute URL.

use dgate_core::placeholder::{Escape, Template};
use dgate_core::{Error, Exchange, FieldError, Setup};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, header};

const POINTER: &str = "/redirect_origin";

#[derive(Clone, Debug)]
pub(crate) enum RedirectOrigin {
    Fixed(String),
    Template(Template),
}

impl RedirectOrigin {
    pub(crate) fn new(text: String, setup: &Setup) -> Result<Self, FieldError> {
        let (scheme, host) = text.split_once("://").unwrap_or_default();
        let is_origin = !scheme.is_empty() && !host.is_empty() && !host.contains(['/', '?', '#']);
        if !is_origin || !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            let detail =
                "expected a scheme and a host without a path, such as `https://{request.host}`";
            return Err(FieldError::new(POINTER, detail));
        }
        let template = setup.template(true, POINTER, &text, Escape::Url)?;
        Ok(template.map_or(Self::Fixed(text), Self::Template))
    }

    /// Puts the origin before the path in `Location`.
    pub(crate) fn make_absolute(
        &self,
        ctx: &Exchange,
        request: Parts,
        headers: &mut HeaderMap,
    ) -> Result<(), Error> {
        let mut url = match self {
            Self::Fixed(text) => text.as_bytes().to_vec(),
            Self::Template(template) => {
                template.keep(ctx, &http::Request::from_parts(request, ()));
                template.render(ctx)?
            }
        };
        if let Some(path) = headers.get(header::LOCATION) {
            url.extend(path.as_bytes());
        }
        if let Ok(url) = HeaderValue::try_from(url) {
            headers.insert(header::LOCATION, url);
        }
        Ok(())
    }
}
