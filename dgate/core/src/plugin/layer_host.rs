//! [`LayerHost`], through which the layers of an application reach the gateway that they run in.
//!
//! An application creates its layers before the gateway, and may use one layer in several gateways.
//! A layer therefore looks up the gateway of each request, and keeps what it has for that gateway
//! in a [`PerGateway`].

use super::budget::BudgetView;
use super::setup::{AdminHandler, Declarations, PluginHost};
use crate::exchange::Exchange;
use crate::quota::Quota;
use crate::sharing::gateway_local::{GatewayLocal, Owner};
use arc_swap::{ArcSwap, ArcSwapOption};
use parking_lot::Mutex;
use std::any::Any;
use std::sync::{Arc, Weak};

static CURRENT: GatewayLocal<ArcSwapOption<Weak<LayerHost>>> =
    GatewayLocal::new(ArcSwapOption::empty);

/// What a gateway provides to the layers that run in it.
pub struct LayerHost {
    pub(super) plugins: PluginHost,
    pub(super) quota: Quota,
    /// The services of the module engine, whose type only `dgate-js` knows.
    modules: Option<Arc<dyn Any + Send + Sync>>,
    pub(super) context: Owner,
    hosted: Mutex<Vec<Weak<HostedPlugin>>>,
    /// The tables that have a value for this gateway.
    tables: Mutex<Vec<Weak<dyn Table>>>,
}

/// A layer's plugin instance, as the Admin API sees it.
pub(super) struct HostedPlugin {
    pub(super) name: &'static str,
    /// Empty for a layer around the router.
    pub(super) namespace: &'static str,
    pub(super) declared: Arc<Declarations>,
}

impl LayerHost {
    /// Creates a host. Layers find it after [`Self::activate`].
    pub fn new(
        plugins: PluginHost,
        quota: Quota,
        modules: Option<Arc<dyn Any + Send + Sync>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            plugins,
            quota,
            modules,
            context: Owner::current(),
            hosted: Mutex::default(),
            tables: Mutex::default(),
        })
    }

    /// Makes this the host of the gateway whose context the thread has entered.
    pub fn activate(self: &Arc<Self>) {
        CURRENT.get().store(Some(Arc::new(Arc::downgrade(self))));
    }

    /// Returns the host of the gateway that serves a request, or `None` outside a gateway.
    pub fn serving(ctx: &Exchange) -> Option<Arc<Self>> {
        // The request decides, because a task that it spawns runs outside the gateway's context,
        // or on the worker of another gateway in which this one is mounted.
        if let Some(route) = ctx.route()
            && !route.internals.gateway.is_application()
        {
            return route.internals.gateway.run(Self::current);
        }
        let owner = ctx.request_locals().get::<Owner>().cloned();
        match owner {
            Some(owner) => owner.run(Self::current),
            None => Self::current(),
        }
    }

    fn current() -> Option<Arc<Self>> {
        CURRENT.read(|host| host.load().as_deref()?.upgrade())
    }

    /// Returns the services of the gateway's module engine.
    pub fn modules(&self) -> Option<&Arc<dyn Any + Send + Sync>> {
        self.modules.as_ref()
    }

    /// Returns a plugin's Admin API handler, from the first layer that provides one.
    pub fn admin_handler(&self, plugin: &str) -> Option<AdminHandler> {
        let hosted = self.hosted();
        let mut instances = hosted.iter().filter(|instance| instance.name == plugin);
        instances.find_map(|instance| instance.declared.admin.clone())
    }

    /// Returns the layers' quotas with their namespaces. A layer around the router has none.
    pub fn budgets<'a>(&self) -> Vec<(Option<&'a str>, Arc<dyn BudgetView>)> {
        let mut budgets = Vec::new();
        for instance in self.hosted() {
            if let Some(budget) = &instance.declared.budget {
                let namespace = (!instance.namespace.is_empty()).then_some(instance.namespace);
                budgets.push((namespace, budget.clone()));
            }
        }
        budgets
    }

    fn hosted(&self) -> Vec<Arc<HostedPlugin>> {
        self.hosted
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    /// Lists an instance until it is dropped.
    pub(super) fn list(&self, instance: &Arc<HostedPlugin>) {
        push_weak(&self.hosted, Arc::downgrade(instance));
    }
}

fn push_weak<T: ?Sized>(list: &Mutex<Vec<Weak<T>>>, value: Weak<T>) {
    let mut list = list.lock();
    if list.len() == list.capacity() {
        list.retain(|known| known.strong_count() > 0);
    }
    list.push(value);
}

/// Releases the gateway's storage, which layers that outlive the gateway would keep locked.
impl Drop for LayerHost {
    fn drop(&mut self) {
        for table in self.tables.get_mut().iter().filter_map(Weak::upgrade) {
            table.remove_dropped_hosts();
        }
    }
}

/// One value for each gateway. A value is dropped with its gateway, or with this table.
pub(super) struct PerGateway<T> {
    entries: Arc<Entries<T>>,
    creating: Mutex<()>,
}

struct Entries<T>(ArcSwap<Vec<(Weak<LayerHost>, T)>>);

trait Table: Send + Sync {
    fn remove_dropped_hosts(&self);
}

impl<T: Clone + Send + Sync> Table for Entries<T> {
    fn remove_dropped_hosts(&self) {
        self.0.rcu(|entries| {
            let mut entries = Vec::clone(entries);
            entries.retain(|(host, _)| host.strong_count() > 0);
            entries
        });
    }
}

impl<T: Clone + Send + Sync + 'static> PerGateway<T> {
    pub(super) fn new() -> Self {
        Self {
            entries: Arc::new(Entries(ArcSwap::default())),
            creating: Mutex::default(),
        }
    }

    /// Returns a gateway's value without taking a lock.
    pub(super) fn get(&self, host: &Arc<LayerHost>) -> Option<T> {
        let entries = self.entries.0.load();
        let (_, value) = entries
            .iter()
            .find(|(known, _)| known.as_ptr() == Arc::as_ptr(host))?;
        Some(value.clone())
    }

    /// Returns the gateway with the oldest value.
    pub(super) fn first_host(&self) -> Option<Arc<LayerHost>> {
        let entries = self.entries.0.load();
        entries.iter().find_map(|(host, _)| host.upgrade())
    }

    pub(super) fn get_or_create(&self, host: &Arc<LayerHost>, create: impl FnOnce() -> T) -> T {
        let _creating = self.creating.lock();
        if let Some(known) = self.get(host) {
            return known;
        }
        let value = create();
        self.entries.0.rcu(|entries| {
            let mut entries = Vec::clone(entries);
            entries.push((Arc::downgrade(host), value.clone()));
            entries
        });
        let table: Weak<Entries<T>> = Arc::downgrade(&self.entries);
        push_weak::<dyn Table>(&host.tables, table);
        value
    }
}
