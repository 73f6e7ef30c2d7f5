//! Connects a module that an application has compiled itself to the gateway of each request.
//!
//! Such a module's engine has only stand-ins for the stores. Its calls use the documents, secrets
//! and quotas of the request's gateway instead, so one module can serve several gateways.

use super::env::Env;
use super::module_info::ModuleInfo;
use super::services::Services;
use super::store::{DocumentStore, SecretStore};
use dgate_core::Exchange;
use dgate_core::internal::plugin::LayerHost;
use dgate_model::broadcast::Hub;
use futures_util::FutureExt;
use std::borrow::Cow;
use std::sync::{Arc, Weak};

/// The gateway of one call. The default is none.
#[derive(Clone, Default)]
pub(crate) struct GatewayLink {
    /// Weak, because an engine can keep a call, and must not keep a gateway's files locked.
    services: Weak<Services>,
    /// Set if the module's `env` refers to secrets.
    env: Option<Arc<Env>>,
}

impl GatewayLink {
    pub(crate) fn find(module: &ModuleInfo, exchange: &Exchange) -> Self {
        let gateway = LayerHost::serving(exchange)
            .and_then(|host| host.modules()?.clone().downcast::<Services>().ok());
        let Some(gateway) = gateway else {
            warn_about_unresolved(module, &module.env, exchange);
            return Self::default();
        };
        Self::new(Arc::downgrade(&gateway), module, exchange)
    }

    /// Returns the link to the same gateway for another module of the group.
    pub(crate) fn for_module(&self, module: &ModuleInfo, exchange: &Exchange) -> Self {
        Self::new(self.services.clone(), module, exchange)
    }

    fn new(services: Weak<Services>, module: &ModuleInfo, exchange: &Exchange) -> Self {
        let mut link = Self {
            services,
            env: None,
        };
        if module.env.unresolved().next().is_some() {
            let store = link.secrets(module);
            let secret = |name: &str| store.get(&module.namespace, name).now_or_never()?.ok()?;
            let env = module.env.with_secrets(&secret);
            warn_about_unresolved(module, &env, exchange);
            link.env = Some(env);
        }
        link
    }

    pub(crate) fn env<'a>(&'a self, module: &'a ModuleInfo) -> &'a Arc<Env> {
        self.env.as_ref().unwrap_or(&module.env)
    }

    pub(crate) fn secrets(&self, module: &ModuleInfo) -> Arc<dyn SecretStore> {
        match self.services.upgrade() {
            Some(gateway) if module.services.lacks_secrets => gateway.secrets.clone(),
            _ => module.services.secrets.clone(),
        }
    }

    /// Returns the gateway's store, unless the module's engine has a store.
    pub(crate) fn state<'a>(&self, module: &'a ModuleInfo) -> Cow<'a, Arc<dyn DocumentStore>> {
        match self.services.upgrade() {
            Some(gateway) if module.services.lacks_state => Cow::Owned(gateway.state.clone()),
            _ => Cow::Borrowed(&module.services.state),
        }
    }

    /// Returns the gateway's broadcast channels. Outside a gateway, the engine has its own.
    pub(crate) fn broadcasts(&self, module: &ModuleInfo) -> Arc<Hub> {
        match self.services.upgrade() {
            Some(gateway) if module.services.lacks_state => gateway.broadcasts.clone(),
            _ => module.services.broadcasts.clone(),
        }
    }

    /// Returns the store of a collection. Outside a gateway, it is in the module's memory.
    pub(crate) fn collection<'a>(
        &self,
        module: &'a ModuleInfo,
        exchange: &Exchange,
        namespace: &str,
        collection: &str,
    ) -> Cow<'a, Arc<dyn DocumentStore>> {
        let is_in_memory = module.services.lacks_state && self.services.strong_count() == 0;
        // Nobody can write to another namespace, so there are no documents to lose.
        if is_in_memory && namespace == &*module.namespace {
            let warning = format!(
                "dgate/state keeps collection `{collection}` in this process's memory, and loses its documents at a restart: run the module in a gateway that declares the collection"
            );
            module.warn_once(exchange, &warning);
        }
        self.state(module)
    }
}

fn warn_about_unresolved(module: &ModuleInfo, env: &Env, exchange: &Exchange) {
    for name in env.unresolved() {
        let warning = format!(
            "env.{name} is not set: run the module in a gateway that has its secret in namespace `{}`",
            module.namespace
        );
        module.warn_once(exchange, &warning);
    }
}
