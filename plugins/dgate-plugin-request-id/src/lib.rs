//! `request-id`: sends the request id in a header of your choice.
//!
//! The gateway always adds an `X-Request-Id`. This plugin also sends the id under another name to
//! the upstream and back to the client, and can ignore ids from clients.
//!
//! ```yaml
//! plugins:
//!   - name: request-id
//!     config: { header_name: X-Correlation-Id }
//! ```

use dgate_core::authenticate::{drop_all, is_same_name};
use dgate_core::layer::trace::X_REQUEST_ID;
use dgate_core::plugin::{CacheRole, Fact, Placement};
use dgate_core::{BoxError, Exchange, Flow, Guard, Plugin, Request, Response, Setup, plugin};
use http::{HeaderName, HeaderValue};
use schemars::JsonSchema;
use serde::Deserialize;

/// Sends the request ID (correlation ID) in a header to the upstream and the client.
#[non_exhaustive]
#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct RequestIdConfig {
    /// Name of the header. Default `X-Request-Id`.
    pub header_name: String,
    /// Keeps an ID that the client sent in this header. When disabled, the client's ID is replaced.
    /// Default true.
    pub trust_incoming: bool,
    /// Sends the header to the client too. Default true.
    pub echo: bool,
}

impl Default for RequestIdConfig {
    fn default() -> Self {
        Self {
            header_name: "X-Request-Id".to_owned(),
            trust_incoming: true,
            echo: true,
        }
    }
}

/// The `request-id` plugin, which sends the request ID in a configurable header.
pub struct RequestId {
    name: HeaderName,
    trust: bool,
    echo: bool,
}

/// Client-supplied IDs that differ from the exchange ID, by header name, to echo in the response.
#[derive(Clone, Default)]
struct Ids(Vec<(HeaderName, HeaderValue)>);

impl Ids {
    fn get(&self, header: &HeaderName) -> Option<HeaderValue> {
        let (_, id) = self.0.iter().find(|(name, _)| name == header)?;
        Some(id.clone())
    }
}

#[plugin]
impl Plugin for RequestId {
    const NAME: &'static str = "request-id";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    const PLACEMENT: Placement = Placement::BeforeAuth;
    type Config = RequestIdConfig;

    fn new(config: RequestIdConfig, setup: &Setup) -> Result<Self, BoxError> {
        setup.provides(Fact::header(&config.header_name));
        let name = config
            .header_name
            .parse()
            .map_err(|_| format!("header_name: invalid header name `{}`", config.header_name))?;
        Ok(Self {
            name,
            trust: config.trust_incoming,
            echo: config.echo,
        })
    }

    fn guard(&self, ctx: &Exchange, req: &mut Request) -> Flow<Guard> {
        ctx.add_id_header(&self.name);
        if !self.trust {
            drop_all(req.headers_mut(), |name| {
                *name != self.name && is_same_name(name.as_str(), self.name.as_str())
            });
            // The log switches to the generated ID, so update `X-Request-Id` to match.
            if let Some(id) = req.headers_mut().get_mut(X_REQUEST_ID)
                && *id == *ctx.id_value()
            {
                id.clone_from(ctx.generated_id());
            }
            ctx.use_generated_id();
        }
        let id = match req.headers().get(&self.name) {
            Some(incoming) if self.trust && incoming == ctx.id_value() => return Ok(Guard::Passed),
            Some(incoming) if self.trust => incoming.clone(),
            _ => {
                let id = ctx.id_value().clone();
                req.headers_mut().insert(self.name.clone(), id);
                return Ok(Guard::Passed);
            }
        };
        req.headers_mut().insert(self.name.clone(), id.clone());
        let Ids(mut ids) = ctx.call_var().as_deref().cloned().unwrap_or_default();
        ids.push((self.name.clone(), id));
        ctx.set_call_var(Ids(ids));
        Ok(Guard::Passed)
    }

    async fn response_modifier(&self, ctx: &Exchange, mut res: Response) -> Flow<Response> {
        if self.echo {
            let recorded = ctx.call_var::<Ids>().and_then(|ids| ids.get(&self.name));
            let id = recorded.unwrap_or_else(|| ctx.id_value().clone());
            res.headers_mut().insert(self.name.clone(), id);
        }
        Ok(res)
    }
}
