//! [`Setup`], the context that a plugin receives at construction. The gateway prepares a
//! [`PluginHost`], calls [`Plugin::new`](super::Plugin::new), and then collects the plugin's
//! [`Declarations`].

use super::FieldError;
use super::behavior::Behavior;
use super::budget::BudgetView;
use super::cost_hook::CostHook;
use super::file::WatchedFile;
use super::records::{RecordStore, Records};
use super::role::{
    AddressRule, AuthenticationObserver, CredentialMatcher, Effect, Fact, FactDependency,
    GroupRule, Input, Login, Output, Role, ServedFolder,
};
use super::secret_key::SecretKey;
use super::sensitive::reject_secret_reference;
use crate::body::{BoxError, BoxFuture, Response};
use crate::condition::{ConditionFlag, ConditionRegistry};
use crate::context::own_cookies::{CookieClaim, OwnCookie};
use crate::handover::Handover;
use crate::metrics::{Counter, Gauge, SeriesClaim};
use crate::pipeline::outline::warn_developer;
use crate::pipeline::{CompatibleService, Pipeline, PipelineLayer};
use crate::placeholder::{Escape, RequestParts, Template, foreign_variable, unknown_parameter};
use crate::quota::Quota;
use crate::secrets::{CredentialName, Location};
use axum_core::response::IntoResponse;
use bytes::Bytes;
use ipnet::IpNet;
use parking_lot::Mutex;
use std::any::{Any, TypeId};
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Weak};

/// The context passed to a plugin's constructor. It describes where the plugin is configured and
/// provides access to the gateway.
///
/// References, facts, warnings, outer layers, paths and Admin API endpoints take effect only if
/// they are declared during construction. `Setup::default()` belongs to no gateway, and accepts and
/// ignores these declarations. To use a plugin as a layer, call [`plugin::new`](super::new).
#[non_exhaustive]
#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// The namespace in which the plugin is configured. Empty for a global plugin.
    pub namespace: String,
    /// The route or service on which the plugin is configured, such as `route/name`. Empty for
    /// namespace and global plugins.
    #[doc(alias = "location")]
    pub place: String,
    /// The token buckets that the nodes of a cluster share.
    pub quota: Quota,
    /// Shares state between the plugin's live and candidate instances during a rollout.
    pub handover: Handover,
    link: Link,
}

/// A service that a plugin has declared with [`Setup::service`].
#[derive(Clone, Debug)]
pub struct ServiceRef {
    pub(crate) name: Arc<str>,
    /// The service registered with [`Setup::with_service`], for use outside a gateway.
    pub(crate) given: Option<Pipeline>,
}

impl Setup {
    /// Creates a setup context for the given namespace and location, such as `route/name`.
    pub fn new(namespace: impl Into<String>, place: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            place: place.into(),
            ..Self::default()
        }
    }

    /// Returns the value for the `namespace` log field, or `None` for a global plugin. The field
    /// makes a log record visible to users with access to that namespace.
    pub fn namespace_for_log(&self) -> Option<String> {
        (!self.namespace.is_empty()).then(|| self.namespace.clone())
    }

    /// Declares a dependency on a service in the same namespace as the plugin's routes. `pointer`
    /// identifies the configuration field that names the service, such as `/service`.
    ///
    /// The gateway rejects configurations that lack the service, and prevents its deletion.
    pub fn service(&self, pointer: impl Into<String>, name: &str) -> ServiceRef {
        let mut declared = self.link.declared.lock();
        declared.services.push(Reference::new(pointer, name));
        ServiceRef {
            name: name.into(),
            given: self.link.services.get(name).cloned(),
        }
    }

    /// Registers a named service for a plugin that runs outside a gateway.
    #[must_use]
    pub fn with_service(
        mut self,
        name: impl Into<String>,
        service: impl CompatibleService,
    ) -> Self {
        self.link
            .services
            .insert(name.into(), Pipeline::new(service));
        self
    }

    /// Declares a dependency on a consumer, as [`Self::service`] does for a service.
    pub fn require_consumer(&self, pointer: impl Into<String>, name: &str) {
        let mut declared = self.link.declared.lock();
        declared.consumers.push(Reference::new(pointer, name));
    }

    /// Declares a dependency on a module that exports `tokenCost`, as [`Self::service`] does for a
    /// service.
    pub fn cost_hook(&self, pointer: impl Into<String>, module: &str) -> CostHook {
        let mut declared = self.link.declared.lock();
        declared.cost_modules.push(Reference::new(pointer, module));
        CostHook {
            module: module.into(),
        }
    }

    /// Reports a non-fatal problem with a configuration field. The warning appears in
    /// `dgate check`, the log and the Admin API response.
    pub fn warn(&self, pointer: impl Into<String>, detail: impl Into<String>) {
        self.notice(pointer.into(), detail.into(), None);
    }

    fn notice(&self, pointer: String, detail: String, parameter: Option<(&str, bool)>) {
        let parameter = parameter.map(|(name, exists)| (name.to_owned(), exists));
        let notice = PluginWarning {
            pointer,
            detail,
            parameter,
            unless_served: None,
            unless_removed: None,
            is_outdated: false,
        };
        self.link.declared.lock().notices.push(notice);
    }

    /// Like [`Self::warn`], but suppresses the warning if a route or plugin serves this exact path
    /// on the given host.
    pub fn warn_unless_served(&self, pointer: &str, host: &str, path: &str, detail: String) {
        let notice = PluginWarning {
            pointer: pointer.to_owned(),
            detail,
            parameter: None,
            unless_served: Some((host.to_owned(), path.to_owned())),
            unless_removed: None,
            is_outdated: false,
        };
        self.link.declared.lock().notices.push(notice);
    }

    /// Like [`Self::warn`], for a header or query parameter in which the client can supply its own
    /// value.
    ///
    /// The warning is suppressed if an earlier plugin removes the client's value, or if the field
    /// contains no [secret](Self::is_secret) and a later authentication plugin checks the value as
    /// a credential. `detail` is displayed even for secret fields, so it must not include the
    /// value.
    pub fn warn_unless_removed(
        &self,
        pointer: impl Into<String>,
        fact: Fact,
        detail: impl Into<String>,
    ) {
        let notice = PluginWarning::unless_removed(pointer.into(), fact, detail.into());
        self.link.declared.lock().notices.push(notice);
    }

    /// Like [`Self::warn_unless_removed`], for a value with which a client could forge an identity.
    /// It is an error in new input, as with [`Self::warn_outdated`].
    pub fn reject_unless_removed(&self, pointer: String, fact: Fact, detail: String) {
        let notice = PluginWarning {
            is_outdated: true,
            ..PluginWarning::unless_removed(pointer, fact, detail)
        };
        self.link.declared.lock().notices.push(notice);
    }

    /// Returns whether any part of a configuration field's value comes from a `${secret:NAME}`
    /// reference.
    pub fn is_secret(&self, pointer: &str) -> bool {
        let fields = self.link.secret_fields.iter();
        let mut rests = fields.filter_map(|field| field.strip_prefix(pointer));
        rests.any(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// Declares one of the plugin's behaviors. `pointer` identifies the configuration field that
    /// enables the behavior, or is empty.
    pub fn declare(&self, pointer: impl Into<String>, behavior: Behavior) {
        let mut declared = self.link.declared.lock();
        declared.role.behaviors.push((pointer.into(), behavior));
    }

    /// Parses a configuration field as a template with [placeholders](crate::placeholder). Returns
    /// `None` if the string is a literal.
    ///
    /// Pass the plugin's `placeholders` setting as `enabled`. With `false`, the string is a literal.
    /// Pass `None` if the setting is omitted and the field is literal by default: a placeholder then
    /// causes a warning. Unless `enabled` is `false`, so does a variable in another proxy's syntax,
    /// such as `$1`.
    ///
    /// # Errors
    /// Fails if the string contains an unknown placeholder.
    pub fn template(
        &self,
        enabled: impl Into<Option<bool>>,
        pointer: &str,
        text: &str,
        escape: Escape,
    ) -> Result<Option<Template>, FieldError> {
        if self.is_layer() {
            reject_secret_reference(pointer, text)?;
        }
        let setting: Option<bool> = enabled.into();
        if setting == Some(false) {
            return Ok(None);
        }
        let enabled = setting.is_some();
        self.warn_about_unexpanded(enabled, pointer, text, escape);
        if !text.contains('{') {
            return Ok(None);
        }
        let parsed = Template::parse(text, escape);
        if !enabled {
            for (written, parameter) in parsed.iter().flat_map(Template::placeholders) {
                let detail = format!(
                    "`{written}` is sent literally: set `placeholders: true` to expand it, or `false` to keep it"
                );
                self.notice(pointer.to_owned(), detail, parameter.zip(Some(true)));
            }
            return Ok(None);
        }
        let template = parsed.map_err(|error| FieldError::new(pointer, error.to_string()))?;
        if template.texts().eq([text]) {
            return Ok(None);
        }
        for (written, parameter) in template.placeholders() {
            if let Some(name) = parameter
                && written.starts_with("{params.")
            {
                let detail = format!(
                    "`{written}` is always empty: no path of the route has the parameter `{name}`"
                );
                self.notice(pointer.to_owned(), detail, Some((name, false)));
            }
        }
        if template.reads_consumer() {
            self.reads_later(pointer, Fact::Consumer);
        }
        self.captures(&template);
        let mut declared = self.link.declared.lock();
        for (written, _) in template.placeholders() {
            if let Some((_, name)) = written.trim_end_matches('}').split_once("request.header.") {
                let header = (pointer.to_owned(), name.to_owned());
                declared.role.sent_headers.push(header);
            }
        }
        Ok(Some(template))
    }

    /// Makes the gateway capture the request values that `template` needs before any plugin runs.
    /// Call it for a template that does not come from [`Self::template`].
    pub fn captures(&self, template: &Template) {
        let mut declared = self.link.declared.lock();
        declared.reads = declared.reads.max(template.needed_request_parts());
    }

    /// Warns about parts of a string that look like placeholders but will not be expanded.
    fn warn_about_unexpanded(&self, enabled: bool, pointer: &str, text: &str, escape: Escape) {
        if !text.contains(['$', '{', '%']) {
            return;
        }
        let missing_setting = if enabled {
            ""
        } else {
            "; also set `placeholders: true`"
        };
        if let Some(detail) = foreign_variable(text, escape) {
            self.warn(pointer, detail + missing_setting);
            return;
        }
        let Ok(template) = Template::parse(text, escape) else {
            return;
        };
        for (written, parameter) in template.placeholders() {
            if let Some(name) = parameter
                && !written.starts_with("{params.")
                && let Some(detail) = unknown_parameter(name, escape)
            {
                self.notice(
                    pointer.to_owned(),
                    detail + missing_setting,
                    Some((name, false)),
                );
            }
        }
    }

    /// Like [`Self::warn`], for a value that was valid only in earlier releases. The value still
    /// works in stored data, but it is an error in new input.
    pub fn warn_outdated(&self, pointer: &str, detail: &str) {
        self.warn(pointer, detail);
        let error = FieldError::new(pointer, detail);
        self.link.declared.lock().outdated.push(error);
    }

    /// Adds a layer that wraps all of the route's plugins, and therefore sees their errors. For
    /// namespace and global plugins, the layer also receives requests that match no route. Layers
    /// from more specific scopes are nested inside layers from broader scopes.
    pub fn outer_layer(&self, mut layer: PipelineLayer) {
        if !self.link.plugin.is_empty() {
            layer = super::timed::outer(layer, self.link.plugin);
        }
        self.link.declared.lock().outer.push(layer);
    }

    /// Serves a path, such as `/oidc/callback`, on every host whose routes use this plugin. The
    /// path takes precedence over routes, unless they have a higher priority than its route's
    /// `plugin_path_priority`. Its requests pass only through the routes' [outer
    /// layers](Self::outer_layer).
    ///
    /// If several instances serve the same path and host, any one of them may receive the request.
    ///
    /// # Errors
    /// Returns an error at `pointer` unless the path's segments consist of letters, digits, `-`,
    /// `_` and `.`.
    pub fn serve_path(&self, pointer: &str, path: &str, stack: Pipeline) -> Result<(), FieldError> {
        let is_segment = |text: &str| {
            let is_segment_char = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            text.chars().all(is_segment_char) && !matches!(text, "" | "." | "..")
        };
        if !path
            .strip_prefix('/')
            .is_some_and(|rest| rest.split('/').all(is_segment))
        {
            let detail = "expected a path such as `/auth`: letters, digits, `-`, `_` and `.` after each slash";
            return Err(FieldError::new(pointer, detail));
        }
        self.link
            .declared
            .lock()
            .paths
            .push((path.to_owned(), stack));
        Ok(())
    }

    /// Resolves a file system path from the plugin's configuration. Relative paths are resolved
    /// against the configuration file's directory.
    ///
    /// Calling this method declares that the plugin accesses the path, so users restricted to
    /// specific namespaces cannot set or change it.
    pub fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = path.as_ref();
        self.link
            .declared
            .lock()
            .local_paths
            .insert(path.to_owned());
        self.link.host.folder.join(path)
    }

    /// Loads a file named in the plugin's configuration. `parse` receives the contents and can add
    /// a warning for each problem.
    ///
    /// A missing file causes only a warning, because an error would prevent a node without the file
    /// from starting with its stored configuration. The status reports it as `file_unreadable`.
    pub fn file<T: Send + Sync + 'static>(
        &self,
        pointer: &str,
        path: impl AsRef<Path>,
        parse: impl Fn(Vec<u8>, &mut Vec<String>) -> T + Send + Sync + 'static,
    ) -> WatchedFile<T> {
        let (file, warnings) =
            WatchedFile::open(self.path(path), self.namespace_for_log(), Box::new(parse));
        warnings
            .into_iter()
            .for_each(|detail| self.warn(pointer, detail));
        // `self.host()` would make each gateway create its own instance of a layer's plugin.
        file.report_to(&self.link.host.conditions, self.condition_origin());
        file
    }

    /// Returns the plugin's replicated record store, which all instances of the plugin share.
    pub fn records(&self) -> Records {
        Records::new(self.link.plugin, self.store())
    }

    /// Registers a counter of the plugin's unsaved changes. Graceful shutdown waits briefly for the
    /// counter to reach 0.
    pub fn delay_shutdown(&self, unsaved: &Arc<AtomicU64>) {
        let mut all = self.host().unsaved.lock();
        all.retain(|count| count.strong_count() > 0);
        all.push(Arc::downgrade(unsaved));
    }

    /// Returns a secret for key derivation. It is shared by all instances of the plugin on all
    /// nodes, and persists across restarts.
    pub fn secret_key(&self) -> SecretKey {
        SecretKey {
            plugin: self.link.plugin,
            store: self.store(),
        }
    }

    /// Returns the value of type `T` that all instances of the plugin on this node share, calling
    /// `create` if no instance holds one yet. Both `create` and this method return a `Result`.
    ///
    /// ```
    /// # let setup = dgate_core::Setup::default();
    /// use std::sync::{Arc, atomic::AtomicU64};
    ///
    /// let requests: Arc<AtomicU64> = setup.shared(|| Ok(AtomicU64::new(0)))?;
    /// # Ok::<(), dgate_core::BoxError>(())
    /// ```
    ///
    /// # Errors
    /// Returns the error if `create` fails.
    pub fn shared<T: Send + Sync + 'static>(
        &self,
        create: impl FnOnce() -> Result<T, BoxError>,
    ) -> Result<Arc<T>, BoxError> {
        let all = &self.host().shared;
        let key = (self.link.plugin, TypeId::of::<T>());
        let find = |all: &SharedValues| all.get(&key)?.upgrade()?.downcast::<T>().ok();
        if let Some(known) = find(&all.lock()) {
            return Ok(known);
        }
        // The lock is not held here, so that `create` can request another shared type.
        let value = Arc::new(create()?);
        let mut all = all.lock();
        // A layer's instance may have been created at the same time as a configured one.
        if let Some(known) = find(&all) {
            return Ok(known);
        }
        let weak: Weak<T> = Arc::downgrade(&value);
        all.insert(key, weak);
        Ok(value)
    }

    /// Registers an Admin API handler for `/api/v1/plugin/NAME/…`, replacing any previous handler.
    /// The handler receives the remaining path and query, such as `/items/7?all=true`, and the
    /// buffered body. It times out after 60 seconds.
    ///
    /// If the plugin has several instances, any one of them may receive the request. A
    /// [`FieldError`](super::FieldError) produces 422, and an [`Error`](crate::Error) with a 4xx
    /// status keeps that status. [`Records`] errors produce the same statuses as on built-in
    /// endpoints. Other errors and panics produce 500.
    pub fn admin<F, Fut, R>(&self, handler: F)
    where
        F: Fn(http::Request<Bytes>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<R, BoxError>> + Send + 'static,
        R: IntoResponse + 'static,
    {
        let boxed = move |req: http::Request<Bytes>| -> BoxFuture<Result<Response, BoxError>> {
            let response = handler(req);
            Box::pin(async move { response.await.map(IntoResponse::into_response) })
        };
        self.link.declared.lock().admin = Some(Arc::new(boxed));
    }

    /// Lists a budget at `/api/v1/budgets`, where each team sees its own accounts.
    pub fn show_budget(&self, view: Arc<dyn BudgetView>) {
        self.link.declared.lock().budget = Some(view);
    }

    /// Numbers the entries of one `plugins` list that pass the same `name`, starting at 0. Use it
    /// to keep their stored state apart. The gateway recreates an entry when its number changes.
    /// Call it at most once.
    pub fn ordinal(&self, name: &str) -> usize {
        let name = format!("{} {name}", self.link.plugin);
        let ordinal = self.count_earlier(&name);
        self.link.declared.lock().ordinal = Some((name, ordinal));
        ordinal
    }

    /// Records the name that an entry has passed to [`Self::ordinal`], for the later entries of its
    /// list.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn record_earlier_entry(&mut self, name: &str) {
        self.link.earlier_names.push(name.to_owned());
    }

    /// Whether an existing instance would get the same [ordinal](Self::ordinal) at this position.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn keeps_ordinal(&self, declared: &Declarations) -> bool {
        declared
            .ordinal
            .as_ref()
            .is_none_or(|(name, ordinal)| self.count_earlier(name) == *ordinal)
    }

    fn count_earlier(&self, name: &str) -> usize {
        self.link
            .earlier_names
            .iter()
            .filter(|earlier| *earlier == name)
            .count()
    }

    /// Creates a flag that reports an ongoing problem in `dgate status`, the dashboard, the log and
    /// the metrics. The report names this plugin entry, and other namespaces' teams do not see it.
    /// Store the flag in your plugin, because dropping the flag clears its condition.
    pub fn condition_flag(&self) -> ConditionFlag {
        let conditions = &self.host().conditions;
        conditions.scoped_flag(self.namespace_for_log(), Some(self.condition_origin()))
    }

    /// Names this plugin entry in the detail of a condition.
    fn condition_origin(&self) -> String {
        let plugin = self.link.plugin;
        let namespace = &self.namespace;
        match self.place.split_once('/') {
            Some((kind, name)) => format!("{plugin} on {kind} {namespace}/{name}"),
            None if namespace.is_empty() => format!("global plugin {plugin}"),
            None => format!("{plugin} on namespace {namespace}"),
        }
    }

    /// Registers a counter that is exported at `/metrics`. The same name and labels refer to the
    /// same counter across instances and reloads. Store the handle in your plugin, because the
    /// series is removed when its last handle is dropped.
    pub fn counter(&self, name: &str, labels: &[(&str, &str)]) -> Counter {
        Counter::new(name, labels, self.new_series_claim())
    }

    /// Registers a gauge, a metric that can increase and decrease. Otherwise behaves like
    /// [`Self::counter`].
    pub fn gauge(&self, name: &str, labels: &[(&str, &str)]) -> Gauge {
        Gauge::new(name, labels, self.new_series_claim())
    }

    /// Creates the setup for one plugin instance in a gateway. `secret_fields` are the JSON
    /// pointers of the configuration fields that contain secrets.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn for_instance(
        &self,
        plugin: &'static str,
        host: &PluginHost,
        secret_fields: &[String],
    ) -> Self {
        let link = Link {
            plugin,
            secret_fields: secret_fields.to_vec(),
            host: host.clone(),
            earlier_names: self.link.earlier_names.clone(),
            ..Link::default()
        };
        Self {
            link,
            ..self.clone()
        }
    }

    /// Moves the plugin's declarations out, so that a plugin that stores its `Setup` does not keep
    /// its own Admin API handler alive.
    // Used by `dgate-snapshot`.
    #[doc(hidden)]
    pub fn take_declarations(&self) -> Declarations {
        std::mem::take(&mut *self.link.declared.lock())
    }
}

/// For plugins that an application uses as [layers](super::new).
impl Setup {
    /// Whether the plugin is a layer in a stack that is built in code. Such a stack always ends in
    /// a service, whereas a configured route may consist of plugins only.
    pub fn is_layer(&self) -> bool {
        self.link.is_layer
    }

    /// Whether [`Self::place`] is the same after a restart and on other replicas, so that it can
    /// name stored or shared state. A layer's place is not, because other layers can have the same place,
    /// and it changes with the application's code.
    pub fn has_stable_place(&self) -> bool {
        !self.link.is_layer
    }

    /// Declares that a setting works only in a gateway. Elsewhere DGate logs a warning with the
    /// `consequence`, such as "each process counts alone".
    pub fn needs_gateway(&self, pointer: &str, consequence: &str) {
        let detail = match pointer.strip_prefix('/') {
            Some(field) => format!("`{field}` needs a gateway, so {consequence}"),
            None => format!("it needs a gateway, so {consequence}"),
        };
        if self.link.plugin.is_empty() {
            warn_developer(
                "plugin without a gateway",
                format_args!(
                    "a plugin was created with its own `Setup`, but {detail}: create the layer with `plugin::new`"
                ),
            );
        }
        self.link.declared.lock().needs_gateway.push(detail);
    }

    /// Creates the setup for a layer's first instance, which exists before any gateway does.
    pub(super) fn for_stand_in(plugin: &'static str) -> Self {
        let link = Link {
            plugin,
            is_layer: true,
            is_stand_in: true,
            ..Link::default()
        };
        Self {
            link,
            ..Self::default()
        }
    }

    /// Creates the setup for a gateway's instance of a layer.
    pub(super) fn for_layer(mut self, plugin: &'static str, host: &PluginHost) -> Self {
        self = self.for_instance(plugin, host, &[]);
        self.link.is_layer = true;
        // A relative path in code starts at the working directory.
        self.link.host.folder.clear();
        self
    }

    /// Whether the instance that was created with this setup behaves differently in a gateway.
    pub(super) fn is_gateway_used(&self, declared: &Declarations) -> bool {
        declared.uses_gateway
            || declared.admin.is_some()
            || declared.budget.is_some()
            || !declared.needs_gateway.is_empty()
            // Each retained clone of the setup counts as a handle too.
            || self.quota.is_used_beyond(1)
    }

    fn new_series_claim(&self) -> Arc<SeriesClaim> {
        let claim = Arc::<SeriesClaim>::default();
        let mut declared = self.link.declared.lock();
        declared.uses_gateway = true;
        // A plugin may keep its setup, and create metrics for as long as it runs.
        if declared.series.len() == declared.series.capacity() {
            declared.series.retain(|claim| claim.strong_count() > 0);
        }
        declared.series.push(Arc::downgrade(&claim));
        claim
    }

    fn host(&self) -> &PluginHost {
        self.link.declared.lock().uses_gateway = true;
        &self.link.host
    }

    fn store(&self) -> Option<Arc<dyn RecordStore>> {
        self.host().records.clone()
    }
}

/// Declarations that affect plugin order. If a plugin cannot work at its configured position, the
/// gateway moves it or warns.
impl Setup {
    /// Declares that an earlier plugin must provide `fact`, such as the consumer. `pointer`
    /// identifies the configuration field that creates the dependency, or is empty.
    pub fn needs(&self, pointer: impl Into<String>, fact: Fact) {
        self.input(pointer.into(), fact, FactDependency::Needs);
    }

    /// Like [`Self::needs`], but for an optional dependency: the plugin also works without `fact`,
    /// or with the client's value. The gateway reorders the plugin only to run it after an
    /// authentication plugin that provides `fact`.
    pub fn reads(&self, pointer: impl Into<String>, fact: Fact) {
        self.input(pointer.into(), fact, FactDependency::Reads);
    }

    /// Declares that the plugin sets `fact`, such as a header, for later plugins to read.
    pub fn provides(&self, fact: Fact) {
        self.changes(fact, Vec::new(), Effect::Provides);
    }

    /// Declares that the plugin removes `fact` or replaces it for the upstream. The gateway runs
    /// the plugin after any authentication plugin that checks the original value.
    pub fn overwrites(&self, fact: Fact) {
        self.changes(fact, Vec::new(), Effect::Overwrites);
    }

    /// Declares that this is an authentication plugin, which the gateway never reorders. If the
    /// plugin sets the consumer, also call [`Self::provides`]. Otherwise, call
    /// [`Exchange::set_verified`](crate::Exchange::set_verified) after each successful check.
    pub fn authenticates(&self, login: Login) {
        let mut declared = self.link.declared.lock();
        for credential in &login.credentials {
            let (location, name) = match credential {
                Fact::Header(name) if login.is_delegated => (Location::DelegatedHeader, name),
                Fact::Header(name) => (Location::Header, name),
                Fact::Query(name) => (Location::Query, name),
                Fact::Cookie(name) => (Location::Cookie, name),
                _ => continue,
            };
            let name = CredentialName::declare(&self.namespace, location, name);
            if self.link.is_stand_in || self.link.plugin.is_empty() && self.namespace.is_empty() {
                // In a stack that an application builds, the plugin outlives its declarations.
                name.keep_forever();
            } else {
                declared.credential_names.push(name);
            }
        }
        declared.role.login = Some(login);
    }

    /// Declares that the cookies whose names start with `prefix` belong to this plugin, even after
    /// `__Host-` or `__Secure-`. While the plugin is configured, no upstream receives them, on any
    /// route of the gateway.
    pub fn owns_cookies(&self, prefix: &str) {
        let claim = OwnCookie::Prefix(prefix.into()).claim();
        self.link.declared.lock().cookie_claims.push(claim);
    }

    /// Like [`Self::reads`], for a plugin that uses [`original_header_values`](crate::authenticate::original_header_values) to read
    /// credentials even after an authentication plugin has removed them.
    pub fn reads_even_if_hidden(&self, pointer: impl Into<String>, fact: Fact) {
        self.input(pointer.into(), fact, FactDependency::ReadsEvenIfHidden);
    }

    /// Like [`Self::reads`], for a plugin that reads the fact after all request modifiers, so that
    /// its position does not matter.
    pub fn reads_later(&self, pointer: impl Into<String>, fact: Fact) {
        self.input(pointer.into(), fact, FactDependency::ReadsLater);
    }

    /// Declares that the templates parsed so far are rendered when the request reaches this plugin,
    /// rather than when the response returns.
    pub fn renders_in_place(&self) {
        for input in &mut self.link.declared.lock().role.inputs {
            if input.dependence == FactDependency::ReadsLater {
                input.dependence = FactDependency::Reads;
            }
        }
    }

    /// Declares how the plugin changes `fact`, apart from the parts listed in `except`. This is the
    /// general form of [`Self::provides`] and [`Self::overwrites`].
    pub fn changes(&self, fact: Fact, except: Vec<Fact>, effect: Effect) {
        let output = Output {
            fact,
            except,
            effect,
            constant: None,
        };
        self.link.declared.lock().role.outputs.push(output);
    }

    /// Declares that the plugin sets `fact` to the same value in every request, so that the gateway
    /// can check whether a later authentication plugin would accept that value as a credential.
    pub fn sets_constant(&self, fact: Fact, value: &str, effect: Effect) {
        let output = Output {
            fact,
            except: Vec::new(),
            effect,
            constant: Some(value.to_owned()),
        };
        self.link.declared.lock().role.outputs.push(output);
    }

    /// Declares how this authentication plugin treats a constant that another plugin
    /// [sets](Self::sets_constant). Without a recognizer, the gateway assumes that all such values
    /// are rejected.
    pub fn recognizes(&self, recognizer: CredentialMatcher) {
        self.link.declared.lock().role.recognizer = Some(recognizer);
    }

    /// Wraps a pair of layers around each authentication plugin that ends up before this plugin
    /// through reordering, for example to count authentication failures.
    pub fn observe_authentication(&self, watch: AuthenticationObserver) {
        self.link.declared.lock().role.auth_observer = Some(watch);
    }

    /// Like [`Self::warn`], but warns only if every route that uses the plugin requires
    /// authentication.
    pub fn warn_if_authentication_required(
        &self,
        pointer: impl Into<String>,
        detail: impl Into<String>,
    ) {
        let warning = (pointer.into(), detail.into());
        self.link.declared.lock().role.warning_if_authenticated = Some(warning);
    }

    fn input(&self, pointer: String, fact: Fact, dependence: FactDependency) {
        let input = Input {
            pointer,
            fact,
            dependence,
        };
        self.link.declared.lock().role.inputs.push(input);
    }
}

/// Declarations for the `dgate access` audit, which reports who can reach each route.
/// Authentication plugins call [`Self::authenticates`]. A plugin that processes requests but
/// declares nothing is reported as code that may reject them.
impl Setup {
    /// Declares that the plugin rejects requests unless they have a consumer whose groups satisfy
    /// `rule`.
    pub fn checks_groups(&self, rule: GroupRule) {
        self.link.declared.lock().role.group_rule = Some(rule);
    }

    /// Declares that the plugin rejects client IP addresses in `deny` and, if `allow` is not empty,
    /// all addresses outside `allow`. To satisfy `require_auth`, call
    /// [`Exchange::set_verified`](crate::Exchange::set_verified) for clients in `allow`.
    ///
    /// ```
    /// # let setup = dgate_core::Setup::default();
    /// // In the constructor of a plugin that allows only the office network.
    /// setup.checks_addresses(["10.0.0.0/8".parse()?], []);
    /// # Ok::<(), dgate_core::BoxError>(())
    /// ```
    pub fn checks_addresses(
        &self,
        allow: impl IntoIterator<Item = IpNet>,
        deny: impl IntoIterator<Item = IpNet>,
    ) {
        let rule = AddressRule::new(&Vec::from_iter(allow), &Vec::from_iter(deny));
        self.link.declared.lock().role.address_rule = Some(rule);
    }

    /// Declares that the plugin responds to every request itself, so later plugins, modules and the
    /// service are never reached.
    pub fn always_responds(&self) {
        self.link.declared.lock().role.always_responds = true;
    }

    /// Like [`Self::always_responds`], for a plugin whose responses are all errors.
    pub fn always_rejects(&self) {
        self.always_responds();
        self.link.declared.lock().role.always_rejects = true;
    }

    /// Declares that the plugin serves files from a directory. The access audit treats routes that
    /// serve the same directory as having the same destination.
    pub fn serves_folder(&self, folder: impl AsRef<Path>) {
        let folder = ServedFolder {
            written: folder.as_ref().to_owned(),
            resolved: self.path(folder),
        };
        self.link.declared.lock().role.folder = Some(folder);
    }
}

/// The gateway resources that all plugins share.
#[derive(Clone, Default)]
pub struct PluginHost {
    /// The storage backend for plugin records.
    pub records: Option<Arc<dyn RecordStore>>,
    /// The configuration file's directory, or empty for the working directory.
    pub folder: PathBuf,
    /// The gateway's conditions.
    pub conditions: ConditionRegistry,
    shared: Arc<Mutex<SharedValues>>,
    /// The counters registered with [`Setup::delay_shutdown`].
    unsaved: Arc<Mutex<Vec<Weak<AtomicU64>>>>,
}

impl PluginHost {
    /// Whether a plugin still has records to write.
    pub fn has_unsaved_changes(&self) -> bool {
        let all = self.unsaved.lock();
        let mut counts = all.iter().filter_map(Weak::upgrade);
        counts.any(|count| count.load(SeqCst) > 0)
    }
}

/// Shared values, indexed by plugin name and type. The references are weak, so that a value is
/// dropped with the last plugin instance.
type SharedValues = HashMap<(&'static str, TypeId), Weak<dyn Any + Send + Sync>>;

/// The declarations made by one plugin instance.
#[derive(Default)]
pub struct Declarations {
    /// The services that the plugin depends on.
    pub services: Vec<Reference>,
    /// The consumers that the plugin depends on.
    pub consumers: Vec<Reference>,
    /// The modules whose `tokenCost` hook the plugin calls.
    pub cost_modules: Vec<Reference>,
    /// The plugin's Admin API handler.
    pub admin: Option<AdminHandler>,
    /// The budget registered with [`Setup::show_budget`].
    pub budget: Option<Arc<dyn BudgetView>>,
    /// The name and the result of [`Setup::ordinal`].
    pub ordinal: Option<(String, usize)>,
    /// The plugin's configuration warnings.
    pub notices: Vec<PluginWarning>,
    /// The errors for new writes, from [`Setup::warn_outdated`].
    pub outdated: Vec<FieldError>,
    /// The layers that this plugin wraps around all plugins.
    pub outer: Vec<PipelineLayer>,
    /// The URL paths that the plugin serves.
    pub paths: Vec<(String, Pipeline)>,
    /// The files and directories that the plugin opens, as declared with [`Setup::path`].
    pub local_paths: BTreeSet<PathBuf>,
    /// The parts of the request that the plugin's placeholders read.
    pub reads: RequestParts,
    /// How the plugin interacts with other plugins.
    pub role: Role,
    /// Keeps the plugin's credentials out of live traces.
    credential_names: Vec<CredentialName>,
    /// Withholds the plugin's cookies from upstreams.
    cookie_claims: Vec<CookieClaim>,
    /// Whether the plugin has asked for storage, keys, shared values, conditions or metrics.
    uses_gateway: bool,
    /// The claims of the plugin's counters and gauges.
    pub(super) series: Vec<Weak<SeriesClaim>>,
    /// The messages of [`Setup::needs_gateway`].
    pub(super) needs_gateway: Vec<String>,
}

/// A warning about the configuration of a plugin.
pub struct PluginWarning {
    /// The JSON pointer of the field.
    pub pointer: String,
    /// The message.
    pub detail: String,
    /// If set, the warning applies only on a route that has this path parameter (`true`) or lacks
    /// it (`false`).
    pub parameter: Option<(String, bool)>,
    /// If set, the warning applies only if nothing serves this host and path.
    pub unless_served: Option<(String, String)>,
    /// If set, the warning applies only if no earlier plugin removes the client's value of this
    /// fact.
    pub unless_removed: Option<Fact>,
    /// Whether the warning is an error in new input.
    pub is_outdated: bool,
}

impl PluginWarning {
    fn unless_removed(pointer: String, fact: Fact, detail: String) -> Self {
        Self {
            pointer,
            detail,
            parameter: None,
            unless_served: None,
            unless_removed: Some(fact),
            is_outdated: false,
        }
    }
}

/// The handler of [`Setup::admin`].
pub type AdminHandler =
    Arc<dyn Fn(http::Request<Bytes>) -> BoxFuture<Result<Response, BoxError>> + Send + Sync>;

/// A reference to a resource from a plugin's configuration.
pub struct Reference {
    /// The JSON pointer of the field.
    pub pointer: String,
    /// The name of the referenced resource.
    pub name: String,
}

impl Reference {
    fn new(pointer: impl Into<String>, name: &str) -> Self {
        Self {
            pointer: pointer.into(),
            name: name.to_owned(),
        }
    }
}

/// Connects one instance of a plugin to its gateway.
#[derive(Clone, Default)]
struct Link {
    plugin: &'static str,
    host: PluginHost,
    declared: Arc<Mutex<Declarations>>,
    services: HashMap<String, Pipeline>,
    secret_fields: Vec<String>,
    /// The names that earlier entries of the list have passed to [`Setup::ordinal`].
    earlier_names: Vec<String>,
    is_layer: bool,
    /// Whether this is a layer's first instance, which belongs to no gateway.
    is_stand_in: bool,
}

// Applications may rely on `Setup` being unwind safe. A panic cannot leave this state inconsistent.
impl std::panic::UnwindSafe for Link {}
impl std::panic::RefUnwindSafe for Link {}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Link").field(&self.plugin).finish()
    }
}
