//! Runs a module as a plugin, which shares the module's code and engines but adds `ctx.config` and
//! the `authenticate` hook.

use super::errors::NotAPlugin;
use super::{Inner, JsModule};
use crate::engine::code::Hook;
use crate::engine::config_schema::ConfigSchema;
use crate::engine::credentials;
use crate::engine::identity_headers::IdentityHeaders;
use crate::engine::module_info::ModuleInfo;
use crate::engine::plugin_entry::PluginEntry;
use crate::engine::position::{Position, PositionExport};
use dgate_core::internal::plugin::DeclaredCredential;
use dgate_core::{FieldError, HookSet};
use dgate_model::config::{EntryPosition, PluginUse};
use serde_json::Value as Json;
use std::sync::Arc;

impl JsModule {
    /// Creates the layer that a `module/NAME` entry with this `config` adds to a route. Unlike the
    /// plain module, it sets `ctx.config`. All layers of a module share its engines.
    ///
    /// A stack outside a gateway has no declared consumers, so `authenticate` must return
    /// `{ name }` there. Before that hook runs, the layer removes the module's `identityHeaders` from
    /// the request.
    ///
    /// # Errors
    /// `config` does not match the module's `configSchema`, it refers to a secret, the schema is
    /// invalid, or the module exports no hook.
    pub fn plugin(&self, config: Json) -> Result<Self, FieldError> {
        dgate_core::plugin::reject_secret_reference("", &config.to_string())?;
        let schema = self
            .plugin_schema()
            .map_err(|error| FieldError::new("", error.to_string()))?;
        let config = schema.with_defaults(&config);
        if let Some(error) = schema.validate(&config, "").first() {
            let detail = format!(
                "module `{}`: config{}: {}",
                self.0.meta.name, error.pointer, error.detail
            );
            return Err(FieldError::new(&error.pointer, detail));
        }
        if let Err(detail) = self.declared_credentials(&config) {
            tracing::warn!(target: "dgate::module", module = &*self.0.meta.name, "{detail}");
        }
        Ok(self.with_entry(PluginEntry {
            is_layer: true,
            ..self.new_entry(&config)
        }))
    }

    fn new_entry(&self, config: &Json) -> PluginEntry {
        let credentials = self.declared_credentials(config).ok().flatten();
        PluginEntry {
            name: format!("{}{}", PluginUse::MODULE_PREFIX, self.0.meta.name),
            config: config.to_string(),
            authenticates: self.exports_authenticate(),
            credentials: credentials.unwrap_or_default(),
            identity_headers: self.identity_headers().patterns,
            is_layer: false,
        }
    }

    fn with_entry(&self, entry: PluginEntry) -> Self {
        let mut meta = ModuleInfo::clone(&self.0.meta);
        if entry.authenticates {
            meta.metrics.init_error_counter(Hook::Authenticate);
        }
        meta.plugin = Some(Arc::new(entry));
        Self(Arc::new(Inner {
            meta: Arc::new(meta),
            ..Inner::clone(&self.0)
        }))
        .with_completion_hook()
    }

    /// Whether `authenticate` runs, which it does only in a plugin.
    #[inline]
    pub(super) fn authenticates(&self) -> bool {
        matches!(&self.0.meta.plugin, Some(entry) if entry.authenticates)
    }

    pub(crate) fn position_export(&self) -> PositionExport {
        self.0.group.position(self.0.meta.index)
    }
}

// Needed by `dgate-snapshot`, `dgate-admin` and `dgate-program`.
#[doc(hidden)]
impl JsModule {
    /// Whether the module exports a function `authenticate`.
    pub fn exports_authenticate(&self) -> bool {
        let exports = self.0.group.exports().get(self.0.meta.index);
        exports.is_some_and(|exports| exports.authenticate)
    }

    /// The value of the module's `position` export, if it is valid.
    pub fn declared_position(&self) -> Option<&'static str> {
        match self.position_export() {
            PositionExport::Valid(position) => Some(position.name()),
            _ => None,
        }
    }

    /// The same as an entry's `position` field.
    pub fn exported_position(&self) -> Option<EntryPosition> {
        let PositionExport::Valid(position) = self.position_export() else {
            return None;
        };
        Some(match position {
            Position::Listed => EntryPosition::Listed,
            Position::Last => EntryPosition::Last,
            Position::BeforeAuth => EntryPosition::BeforeAuth,
            Position::AfterAuth => EntryPosition::AfterAuth,
        })
    }

    /// Whether a test run treats the module as a plugin when no mode is specified.
    pub fn is_plugin_by_default(&self) -> bool {
        let has_schema = self.0.group.config_schema(self.0.meta.index).is_some();
        self.exports_authenticate()
            || self.exports_request_complete()
            || has_schema && self.plugin_schema().is_ok()
    }

    /// Returns whether `dgate dev` and `dgate module run` should run the module as a plugin. A
    /// module with other hooks besides `requestComplete` also works in a route's `modules`, unless it
    /// exports `configSchema`.
    pub fn is_unambiguous_plugin(&self) -> bool {
        let has_schema = self.0.group.config_schema(self.0.meta.index).is_some();
        self.exports_authenticate()
            || self.is_plugin_by_default() && (self.exports() == HookSet::NONE || has_schema)
    }

    /// The names of the hooks that the module runs as a plugin.
    pub fn plugin_hooks(&self) -> Vec<String> {
        let authenticate = self
            .exports_authenticate()
            .then_some(Hook::Authenticate.name());
        let mut hooks = self.exports();
        if self.exports_request_complete() {
            hooks = hooks | HookSet::REQUEST_COMPLETE;
        }
        let all = authenticate.into_iter().chain(hooks.names());
        let token_cost = self.exports_token_cost().then_some(Hook::TokenCost.name());
        all.chain(token_cost).map(str::to_owned).collect()
    }

    /// The schema for the `config` of the module's entries.
    ///
    /// # Errors
    /// The module exports no hook, or its schema is invalid.
    pub fn plugin_schema(&self) -> Result<&ConfigSchema, NotAPlugin> {
        let name = &self.0.meta.name;
        if self.plugin_hooks().is_empty() {
            let module = name.to_string();
            return Err(NotAPlugin::NoHook { module });
        }
        let Some(exported) = self.0.group.config_schema(self.0.meta.index) else {
            return Ok(ConfigSchema::any_object());
        };
        let compiled = exported.compiled().as_ref();
        compiled.map_err(|cause| NotAPlugin::InvalidSchema {
            module: name.to_string(),
            cause: cause.clone(),
        })
    }

    /// The credentials that the module declares for an entry, or `None` without the export.
    ///
    /// # Errors
    /// The message about an invalid export.
    pub fn declared_credentials(
        &self,
        config: &Json,
    ) -> Result<Option<Vec<DeclaredCredential>>, String> {
        let Some(export) = self.0.group.credentials(self.0.meta.index) else {
            return Ok(None);
        };
        let schema = self.plugin_schema().map_err(|error| error.to_string())?;
        credentials::resolve(export, config, schema.json())
            .map(Some)
            .map_err(|detail| {
                format!("invalid export `credentials`: {detail}. Rename it if it is unrelated")
            })
    }

    /// The module's `identityHeaders` export.
    pub fn identity_headers(&self) -> IdentityHeaders {
        let export = self.0.group.identity_headers(self.0.meta.index);
        let export = export.filter(|value| !value.is_null());
        export.map(IdentityHeaders::from_export).unwrap_or_default()
    }

    /// The module as a plugin. The caller applies the [schema](Self::plugin_schema) to `config`.
    pub fn with_config(&self, config: &Json) -> Self {
        self.with_entry(self.new_entry(config))
    }
}
