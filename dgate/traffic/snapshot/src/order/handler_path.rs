//! Lets the path that a request handler has set take precedence over the route's `upstream_path`.

use crate::on_request::on_request;
use dgate_core::layer::UpstreamPathLayer;
use dgate_core::pipeline::Answer;
use dgate_core::plugin::AuthenticationObserver;
use dgate_core::{BoxError, BoxFuture, Exchange, Pipeline, Request, Response};
use http::Uri;
use percent_encoding::percent_decode_str;
use tower_layer::Layer;
use url::Url;

/// A call variable with the URI that the latest handler has received.
struct Received(Uri);

/// A call variable that marks a request whose path a handler has set.
struct OwnPath;

/// Returns the layers around a handler that detect a new path.
pub(super) fn detect_own_path() -> AuthenticationObserver {
    let before = on_request(|ctx, req| ctx.set_call_var(Received(req.uri().clone())));
    let after = on_request(|ctx, req| {
        if let Some(received) = ctx.call_var::<Received>()
            && is_another_path(received.0.path(), req.uri().path())
        {
            ctx.set_call_var(OwnPath);
        }
    });
    AuthenticationObserver::new(before, after)
}

/// Parsing a URL encodes characters, replaces backslashes and resolves dot segments. None of that
/// counts, or a client could skip `upstream_path` by its spelling of the path.
fn is_another_path(received: &str, sent: &str) -> bool {
    let is_sent = |path: &str| percent_decode_str(path).eq(percent_decode_str(sent));
    !is_sent(received)
        && !Url::parse(&format!("http://host{received}")).is_ok_and(|url| is_sent(url.path()))
}

/// Applies `path` to the requests whose path no handler has set.
pub(super) fn unless_own_path(path: &UpstreamPathLayer, inner: Pipeline) -> Pipeline {
    let rewriting = path.layer(inner.clone());
    Pipeline::of(UnlessOwnPath { rewriting, inner })
}

struct UnlessOwnPath {
    rewriting: Pipeline,
    inner: Pipeline,
}

impl Answer for UnlessOwnPath {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        match ctx.call_var::<OwnPath>() {
            Some(_) => self.inner.answer_in(ctx, req),
            None => self.rewriting.answer_in(ctx, req),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_another_path;

    #[test]
    fn a_new_spelling_is_no_new_path() {
        for received in ["/a", "/a%5C", "/a\\", "/./a"] {
            assert!(is_another_path(received, &format!("/b{received}")));
        }
        for (received, sent) in [
            ("/a\"b", "/a%22b"),
            ("/a\\b", "/a/b"),
            ("/a/%2e%2e/b", "/b"),
        ] {
            assert!(!is_another_path(received, sent), "{received}");
        }
    }
}
