//! Builds the plugin's redirects and HTML pages, and detects browser navigations.

use dgate_core::placeholder::escape_html;
use dgate_core::{Body, Error, ErrorKind, Exchange, Request, Response};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};

const NO_STORE: HeaderValue = HeaderValue::from_static("no-store");

/// Whether the request is a GET navigation. Other requests cannot follow a login redirect, and a
/// form would lose its data.
pub(crate) fn is_navigation(req: &Request) -> bool {
    let headers = req.headers();
    let navigates = match headers.get("sec-fetch-mode") {
        Some(mode) => mode == "navigate",
        None => accepts_html(headers),
    };
    // `Sec-Purpose` marks prefetch requests.
    req.method() == Method::GET
        && navigates
        && !headers.contains_key("sec-purpose")
        && !headers.contains_key(header::UPGRADE)
}

/// Whether the response will be displayed to a user rather than read by a script.
pub(crate) fn expects_html(headers: &HeaderMap) -> bool {
    headers
        .get("sec-fetch-mode")
        .is_none_or(|mode| mode == "navigate")
        && accepts_html(headers)
}

fn accepts_html(headers: &HeaderMap) -> bool {
    let names_html =
        |value: &HeaderValue| value.to_str().is_ok_and(|text| text.contains("text/html"));
    headers.get_all(header::ACCEPT).iter().any(names_html)
}

/// The next step that a page offers.
#[derive(Clone)]
pub(crate) struct Link {
    pub(crate) label: &'static str,
    pub(crate) url: String,
}

/// Attaches an HTML page to an error. It remains an error for logging, error handlers and
/// `error-pages`.
pub(crate) fn as_page(error: Error, ctx: &Exchange, link: &Link) -> Error {
    let mut letters = error.public_detail().chars();
    let first: String = letters
        .next()
        .into_iter()
        .flat_map(char::to_uppercase)
        .collect();
    let sentence = format!("{first}{}.", letters.as_str());
    let footer = format!("{}, request {}", error.status(), ctx.id());
    error.with_page(html(&sentence, link, &footer))
}

/// [`set_cookies`] for an error.
pub(crate) fn with_cookies(error: Error, cookies: impl IntoIterator<Item = HeaderValue>) -> Error {
    let error = error.with_header(header::CACHE_CONTROL, NO_STORE);
    cookies.into_iter().fold(error, |error, cookie| {
        // The plugins of a route and of its service may renew the same session.
        if error
            .headers()
            .contains(&(header::SET_COOKIE, cookie.clone()))
        {
            return error;
        }
        error.with_header(header::SET_COOKIE, cookie)
    })
}

/// Adds cookies to a response and disables caching, so that they cannot leak to other clients.
pub(crate) fn set_cookies(response: &mut Response, cookies: impl IntoIterator<Item = HeaderValue>) {
    let headers = response.headers_mut();
    let overriding: Vec<_> = headers
        .keys()
        .filter(|name| overrides_cache_control(name))
        .cloned()
        .collect();
    for name in overriding {
        headers.remove(name);
    }
    headers.insert(header::CACHE_CONTROL, NO_STORE);
    for cookie in cookies {
        if !headers
            .get_all(header::SET_COOKIE)
            .iter()
            .any(|known| *known == cookie)
        {
            headers.append(header::SET_COOKIE, cookie);
        }
    }
}

/// Whether third-party caches give this header precedence over `Cache-Control`.
fn overrides_cache_control(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.ends_with("-cache-control")
        || matches!(
            name,
            "surrogate-control" | "edge-control" | "x-accel-expires" | "expires"
        )
}

pub(crate) fn redirect(
    url: &str,
    cookies: impl IntoIterator<Item = HeaderValue>,
) -> Result<Response, Error> {
    let location = HeaderValue::from_bytes(url.as_bytes())
        .map_err(|error| Error::new(ErrorKind::Internal).with_cause(error))?;
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(header::LOCATION, location);
    set_cookies(&mut response, cookies);
    Ok(response)
}

/// Renders a page. `Referer` is disabled because the callback URL contains the authorization code.
fn html(sentence: &str, link: &Link, footer: &str) -> String {
    let sentence = escape_html(sentence);
    let url = escape_html(&link.url);
    let label = link.label;
    let footer = escape_html(footer);
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
         <meta name=\"color-scheme\" content=\"light dark\">\n<meta name=\"referrer\" content=\"no-referrer\">\n\
         <title>Login</title>\n<body style=\"font-family: system-ui; max-width: 36em; margin: 4em auto; padding: 0 1em\">\n\
         <p>{sentence}</p>\n<p><a href=\"{url}\">{label}</a></p>\n<p><small>{footer}</small></p>\n</body>\n</html>\n"
    )
}

/// A page with one sentence, and a link that starts a login at `url`.
pub(crate) fn page(
    status: StatusCode,
    sentence: &str,
    url: String,
    cookies: Vec<HeaderValue>,
) -> Response {
    let link = Link {
        label: "Log in",
        url,
    };
    let mut response = Response::new(Body::from(html(sentence, &link, "")));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/html; charset=utf-8"),
    );
    set_cookies(&mut response, cookies);
    response
}

/// Appends query parameters to a URL.
pub(crate) fn with_query<'a>(
    url: &str,
    pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> String {
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish();
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}{query}")
}
