//! Enforces a service's `require_auth` setting against the path that an endpoint would receive.

use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::Error;
use crate::exchange::Exchange;
use crate::layer::RequireAuthLayer;
use crate::layer::rewrite::StripRule;
use crate::pipeline::step::Call;
use crate::pipeline::{Answer, Pipeline};
use crate::target::Target;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The `require_auth` setting of one service.
pub(crate) struct AuthRequirement {
    policy: RequireAuthLayer,
    service: Option<String>,
    /// The endpoints' base paths, never empty. All are checked, so that the result does not depend
    /// on the load balancer.
    base_paths: BTreeSet<String>,
}

impl AuthRequirement {
    pub(super) fn new<'a>(
        policy: RequireAuthLayer,
        service: Option<String>,
        endpoints: impl Iterator<Item = &'a Target>,
    ) -> Self {
        let mut base_paths: BTreeSet<_> = endpoints
            .map(|target| target.base_path().to_owned())
            .collect();
        if base_paths.is_empty() {
            base_paths.insert(String::new());
        }
        Self {
            policy,
            service,
            base_paths,
        }
    }

    /// Checks a request again for the target that a `fetch_upstream` hook chose, which has its own
    /// base path.
    pub(super) fn check_target(&self, call: &Call, target: &Target) -> Result<(), Error> {
        self.policy.check(
            &call.ctx,
            self.service.as_deref(),
            target.base_path(),
            call.head.uri.path(),
            call.stripped_bytes,
        )
    }

    fn check(&self, ctx: &Exchange, path: &str, stripped_bytes: usize) -> Result<(), Error> {
        let service = self.service.as_deref();
        for base_path in &self.base_paths {
            self.policy
                .check(ctx, service, base_path, path, stripped_bytes)?;
        }
        Ok(())
    }
}

/// Checks an [`AuthRequirement`] before calling the service's stack.
pub(super) struct GuardedStack {
    pub(super) requirement: Arc<AuthRequirement>,
    pub(super) strip_rule: StripRule,
    pub(super) inner: Pipeline,
}

impl Answer for GuardedStack {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let path = req.uri().path();
        match self
            .requirement
            .check(&ctx, path, self.strip_rule.length(path))
        {
            Ok(()) => self.inner.answer_in(ctx, req),
            Err(error) => Box::pin(std::future::ready(Err(error.into()))),
        }
    }
}
