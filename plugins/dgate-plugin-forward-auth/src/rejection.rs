//! Converts the authentication service's rejection into a redirect to `sign_in` or a gateway error.

use crate::Style;
use crate::set_headers::template;
use dgate_core::placeholder::{Escape, Template};
use dgate_core::{
    Body, BoxError, Error, ErrorKind, Exchange, FieldError, Request, Response, Setup,
};
use http::response::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// The prefix of placeholders that refer to the service's response headers.
const RESPONSE_HEADER: &str = "{response.header.";

const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The URL of the login page.
pub(crate) enum SignIn {
    /// The service supplies the URL in this response header.
    FromHeader(HeaderName),
    Configured {
        start: Template,
        /// Each response header placeholder in the query, with the template that follows it. The
        /// template is prefixed with `?` so that its values are query-encoded.
        rest: Vec<(HeaderName, Template)>,
    },
}

fn invalid(detail: &str) -> FieldError {
    FieldError::new("/sign_in", detail)
}

/// Splits the text after [`RESPONSE_HEADER`] into the name of the header and what follows the
/// placeholder.
fn split_header(text: &str) -> Result<(HeaderName, &str), FieldError> {
    let error = || invalid("expected the name of a header, as in `{response.header.location}`");
    let (name, after) = text.split_once('}').ok_or_else(error)?;
    Ok((name.parse().map_err(|_| error())?, after))
}

impl SignIn {
    pub(crate) fn parse(url: &str, setup: &Setup) -> Result<Self, FieldError> {
        if let Some(text) = url.strip_prefix(RESPONSE_HEADER)
            && let (name, "") = split_header(text)?
        {
            return Ok(Self::FromHeader(name));
        }
        let starts = [
            "/",
            "http://",
            "https://",
            "{request.scheme}://",
            "{request.direct.scheme}://",
        ];
        let has_valid_start = starts.iter().any(|start| url.starts_with(start));
        if !has_valid_start || !url.bytes().all(|byte| byte.is_ascii_graphic()) {
            let detail = "expected a path or a URL in ASCII without spaces, such as `https://login.example.com/start?rd={request.uri}`";
            return Err(invalid(detail));
        }
        let parse = |text: &str| template(setup, "/sign_in", text, Escape::Url);
        let mut parts = url.split(RESPONSE_HEADER);
        let start = parts.next().unwrap_or_default();
        let mut rest = Vec::new();
        for part in parts {
            if !start.contains('?') {
                return Err(invalid(
                    "a header from the authentication service must be the whole URL, or be part of its query",
                ));
            }
            let (name, after) = split_header(part)?;
            rest.push((name, parse(&format!("?{after}"))?));
        }
        Ok(Self::Configured {
            start: parse(start)?,
            rest,
        })
    }

    /// Renders the login URL. Returns `None` if the service omitted the header that supplies it.
    fn location(
        &self,
        ctx: &Exchange,
        req: &Request,
        rejection: &HeaderMap,
    ) -> Result<Option<HeaderValue>, BoxError> {
        let (start, rest) = match self {
            Self::FromHeader(name) => return Ok(rejection.get(name).cloned()),
            Self::Configured { start, rest } => (start, rest),
        };
        start.keep(ctx, req);
        let mut url = start.render(ctx)?;
        for (name, after) in rest {
            let value = rejection.get(name).map(HeaderValue::as_bytes);
            url.extend(percent_encode(value.unwrap_or_default(), RESERVED).flat_map(str::bytes));
            after.keep(ctx, req);
            url.extend(after.render(ctx)?.strip_prefix(b"?").unwrap_or_default());
        }
        Ok(Some(HeaderValue::try_from(url)?))
    }

    /// Builds the redirect, including the 401 response's cookies, which may start the login flow.
    /// Returns `None` if there is no URL.
    pub(crate) fn redirect(
        &self,
        ctx: &Exchange,
        req: &Request,
        rejection: &HeaderMap,
    ) -> Result<Option<Response>, BoxError> {
        let Some(location) = self.location(ctx, req, rejection)? else {
            return Ok(None);
        };
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::FOUND;
        let headers = response.headers_mut();
        headers.insert(header::LOCATION, location);
        for cookie in rejection.get_all(header::SET_COOKIE) {
            headers.append(header::SET_COOKIE, cookie.clone());
        }
        Ok(Some(response))
    }
}

/// The error for a response other than 2xx, with [`Style::AuthRequest`].
pub(crate) fn auth_request_error(head: &Parts, address: &str) -> Error {
    match head.status {
        StatusCode::UNAUTHORIZED => {
            let mut error = Error::new(ErrorKind::Unauthorized);
            for challenge in head.headers.get_all(header::WWW_AUTHENTICATE) {
                error = error.with_header(header::WWW_AUTHENTICATE, challenge.clone());
            }
            error
        }
        StatusCode::FORBIDDEN => Error::new(ErrorKind::Forbidden),
        status => {
            let cause = format!(
                "the authentication service `{address}` responded with {status}, and `style: auth_request` expects 2xx, 401 or 403"
            );
            unavailable(Style::AuthRequest, cause)
        }
    }
}

/// The error returned when the service neither allows nor denies a request.
pub(crate) fn unavailable(style: Style, cause: String) -> Error {
    let error = Error::new(ErrorKind::AuthUnavailable).with_cause(cause);
    match style {
        Style::Forward => error,
        Style::AuthRequest => error.with_status(StatusCode::INTERNAL_SERVER_ERROR),
    }
}
