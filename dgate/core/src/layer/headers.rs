//! Sets fixed headers on every response.

use crate::body::{BoxError, Request, Response};
use crate::pipeline::CompatibleService;
use axum_core::response::IntoResponse;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use pin_project_lite::pin_project;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tower_layer::Layer;
use tower_service::Service;

/// Sets response headers and replaces existing values. List headers (`Set-Cookie`, `Vary`, `Link`,
/// `Server-Timing`) keep their existing values, which still apply.
///
/// ```
/// use dgate_core::{Body, Exchange, Pipeline, layer::SetHeadersLayer};
/// use http::{HeaderName, HeaderValue};
/// use tower::ServiceExt;
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let edge = (HeaderName::from_static("x-edge"), HeaderValue::from_static("a"));
/// let stack = Pipeline::builder()
///     .layer(SetHeadersLayer::on_responses([edge]))
///     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
/// let response = stack.oneshot(http::Request::new(Body::empty())).await.unwrap();
/// assert_eq!(response.headers()["x-edge"], "a");
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct SetHeadersLayer(Arc<HeaderMap>);

impl SetHeadersLayer {
    /// Sets these headers on every response.
    pub fn on_responses(headers: impl IntoIterator<Item = (HeaderName, HeaderValue)>) -> Self {
        Self(Arc::new(headers.into_iter().collect()))
    }
}

impl<S> Layer<S> for SetHeadersLayer {
    type Service = SetHeaders<S>;
    fn layer(&self, inner: S) -> SetHeaders<S> {
        SetHeaders {
            inner,
            headers: self.0.clone(),
        }
    }
}

/// The service created by [`SetHeadersLayer`].
#[derive(Clone, Debug)]
pub struct SetHeaders<S> {
    inner: S,
    headers: Arc<HeaderMap>,
}

impl<S: CompatibleService> Service<Request> for SetHeaders<S> {
    type Response = Response;
    type Error = BoxError;
    type Future = SetHeadersFuture<S::Fut>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.inner.poll_ready(cx).map_err(Into::into)
    }

    fn call(&mut self, req: Request) -> Self::Future {
        SetHeadersFuture {
            inner: self.inner.call(req),
            headers: self.headers.clone(),
        }
    }
}

pin_project! {
    /// The response future for [`SetHeaders`].
    pub struct SetHeadersFuture<F> {
        #[pin]
        inner: F,
        headers: Arc<HeaderMap>,
    }
}

impl<F, T, E> Future for SetHeadersFuture<F>
where
    F: Future<Output = Result<T, E>>,
    T: IntoResponse,
    E: Into<BoxError>,
{
    type Output = Result<Response, BoxError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        Poll::Ready(match ready!(this.inner.poll(cx)) {
            Ok(response) => {
                let mut response = response.into_response();
                set_on(&mut response, this.headers);
                Ok(response)
            }
            Err(error) => Err(error.into()),
        })
    }
}

/// List-valued headers, to which new values are appended instead of replacing existing ones.
const LIST_HEADERS: [HeaderName; 4] = [
    header::SET_COOKIE,
    header::VARY,
    header::LINK,
    HeaderName::from_static("server-timing"),
];

/// Sets all headers of `from` in the same way as [`SetHeadersLayer`]. Repeated names keep all their
/// values.
pub fn set(headers: &mut HeaderMap, from: &HeaderMap) {
    for name in from.keys().filter(|name| !LIST_HEADERS.contains(name)) {
        headers.remove(name);
    }
    for (name, value) in from {
        headers.append(name, value.clone());
    }
}

/// Copies the headers in `from` to a response.
///
/// List-valued headers are added to a 304 response only if it already contains them, because the
/// client would otherwise overwrite its complete cached list with a partial one (RFC 9111 §3.2).
pub fn set_on<B>(response: &mut http::Response<B>, from: &HeaderMap) {
    if response.status() != StatusCode::NOT_MODIFIED {
        return set(response.headers_mut(), from);
    }
    let headers = response.headers_mut();
    let is_cached_list =
        |name: &HeaderName| *name != header::SET_COOKIE && LIST_HEADERS.contains(name);
    let would_shorten_list =
        |name: &&HeaderName| is_cached_list(name) && !headers.contains_key(*name);
    let left_out: Vec<_> = from.keys().filter(would_shorten_list).cloned().collect();
    set(headers, from);
    for name in left_out {
        headers.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_existing_list_headers() {
        let map = |pairs: &[(&'static str, &'static str)]| -> HeaderMap {
            let pair = |(name, value): &(&'static str, &'static str)| {
                let name = HeaderName::from_static(name);
                (name, HeaderValue::from_static(value))
            };
            pairs.iter().map(pair).collect()
        };
        let from = map(&[
            ("set-cookie", "region=eu"),
            ("vary", "x"),
            ("server", "edge"),
        ]);
        let own = [
            ("set-cookie", "session=7"),
            ("vary", "accept"),
            ("server", "app"),
        ];
        for (status, own, expected) in [
            (
                200,
                &own[..],
                [&["session=7", "region=eu"][..], &["accept", "x"], &["edge"]],
            ),
            (
                304,
                &own,
                [&["session=7", "region=eu"], &["accept", "x"], &["edge"]],
            ),
            (304, &[], [&["region=eu"], &[], &["edge"]]),
        ] {
            let mut response = http::Response::new(());
            *response.status_mut() = StatusCode::from_u16(status).unwrap();
            *response.headers_mut() = map(own);
            set_on(&mut response, &from);
            for (name, expected) in ["set-cookie", "vary", "server"].iter().zip(expected) {
                let all: Vec<_> = response.headers().get_all(*name).iter().collect();
                assert_eq!(all, expected, "{name} of {status}");
            }
        }
    }
}
