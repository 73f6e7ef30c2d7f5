//! Logs a warning when a rate or concurrency limit is keyed on a header that one of the route's
//! modules sets. Plugins run before modules, so the limit never sees that value. The check runs at
//! request time, because a module may compute the header name.

use super::ChainMember;
use dgate_core::internal::ExchangeInternals;
use dgate_core::plugin::Fact;
use dgate_core::{Exchange, Flow, Guard, HookSet, Hooks, Next, Request, Response};
use futures_util::future::BoxFuture;
use http::{HeaderName, HeaderValue};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const LOG_TARGET: &str = "dgate::snapshot::order";

/// A plugin with `by: header:NAME`.
struct Limit {
    plugin: String,
    header: HeaderName,
    has_warned: AtomicBool,
}

/// The header value that each limit used as its key. Stored in the exchange's locals.
#[derive(Clone)]
struct CountedValues(Vec<Option<HeaderValue>>);

/// Records the header values before the modules run.
struct BeforeModules(Arc<[Limit]>);

/// Compares the header values after the modules have run.
struct AfterModules {
    limits: Arc<[Limit]>,
    /// Whether a module has a request handler, which may forward different headers.
    follows_handler: bool,
}

/// Surrounds the modules of a route with the hooks that compare the headers, if one of its plugins
/// limits by a header.
pub(crate) fn watch_limited_headers(
    modules: &mut Vec<Arc<dyn Hooks>>,
    running: &[ChainMember<'_>],
) {
    let has_hook = |hook| modules.iter().any(|module| module.points().contains(hook));
    let follows_handler = has_hook(HookSet::REQUEST_HANDLER);
    if !follows_handler && !has_hook(HookSet::REQUEST_MODIFIER) {
        return;
    }
    let limits: Arc<[Limit]> = running.iter().filter_map(limit_by_header).collect();
    if limits.is_empty() {
        return;
    }
    modules.insert(0, Arc::new(BeforeModules(limits.clone())));
    modules.push(Arc::new(AfterModules {
        limits,
        follows_handler,
    }));
}

fn limit_by_header(member: &ChainMember<'_>) -> Option<Limit> {
    let input = member.inputs().find(|input| input.pointer == "/by")?;
    let Fact::Header(name) = &input.fact else {
        return None;
    };
    Some(Limit {
        plugin: member.name().to_owned(),
        header: name.parse().ok()?,
        has_warned: AtomicBool::new(false),
    })
}

impl Hooks for BeforeModules {
    fn is_internal(&self) -> bool {
        true
    }

    fn points(&self) -> HookSet {
        HookSet::GUARD
    }

    fn sees_extensions(&self) -> bool {
        false
    }

    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        let values = self
            .0
            .iter()
            .map(|limit| req.headers().get(&limit.header).cloned())
            .collect();
        ctx.locals().insert(CountedValues(values));
        Ok(Guard::Passed)
    }
}

impl AfterModules {
    fn compare(&self, ctx: &Exchange, req: &Request) {
        let locals = ctx.locals();
        let Some(CountedValues(values)) = locals.get() else {
            return;
        };
        for (limit, counted) in self.limits.iter().zip(values) {
            let now = req.headers().get(&limit.header);
            if now.is_some() && now != counted.as_ref() {
                limit.warn_once(ctx);
            }
        }
    }
}

impl Limit {
    fn warn_once(&self, ctx: &Exchange) {
        if self.has_warned.load(Relaxed) || self.has_warned.swap(true, Relaxed) {
            return;
        }
        let Self { plugin, header, .. } = self;
        tracing::warn!(
            target: LOG_TARGET,
            namespace = ctx.route().map(|route| &*route.namespace),
            route = ctx.route().map(|route| &*route.name),
            "`{plugin}` does not see the header `{header}` that a module sets, because plugins run before modules. \
            It counts by the value that the client sent, or else by IP address: list the module as `module/NAME` in `plugins`, \
            before the limit",
        );
    }
}

impl Hooks for AfterModules {
    fn is_internal(&self) -> bool {
        true
    }

    fn points(&self) -> HookSet {
        if self.follows_handler {
            HookSet::GUARD | HookSet::REQUEST_HANDLER
        } else {
            HookSet::GUARD
        }
    }

    fn sees_extensions(&self) -> bool {
        false
    }

    fn never_authenticates(&self) -> bool {
        true
    }

    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        self.compare(ctx, req);
        Ok(Guard::Passed)
    }

    fn request_handler_with_next<'s, 'c, 'f>(
        &'s self,
        ctx: &'c Exchange,
        req: Request,
        next: Next,
    ) -> BoxFuture<'f, Flow<Response>>
    where
        's: 'f,
        'c: 'f,
        Self: 'f,
    {
        self.compare(ctx, &req);
        Box::pin(async move { Ok(next.run(req).await?) })
    }
}
