//! Creates plugins from JavaScript modules that are listed as `module/NAME` in a `plugins` list.
//! Such an entry declares its credentials and outputs through `Setup`, as a native plugin does, so
//! plugin ordering, the access audit and the cache need no separate rules for it.

use super::Compilation;
use super::plugins::{PluginArtifact, PluginPosition};
use super::secrets::ConfigWithSecrets;
use dgate_model::config::PluginUse;
use dgate_model::resource::{Key, Kind, Spec};
use dgate_model::shipped;
use std::sync::Arc;

impl Compilation<'_> {
    /// Returns `NAME` if the entry is the stored form of `dgate/NAME`.
    pub(super) fn shipped_name(&self, owner: &Key, usage: &PluginUse) -> Option<&'static str> {
        let name = usage.module()?;
        let key = Key::new(Kind::Module, &*owner.namespace, name);
        let Spec::Module(module) = &self.state.get(&key)?.spec else {
            return None;
        };
        let plugin = shipped::find(module.package.as_deref()?)?;
        (plugin.name == name).then_some(plugin.name)
    }

    /// Returns the instance to reuse for a plugin whose configuration is unchanged, or `None` if it
    /// must be recreated. `existing` is reusable unless its module was recompiled. In that case, a
    /// rollout's candidate may already have an instance for the new module, and reusing that
    /// instance preserves the candidate's cached responses.
    pub(super) fn find_reusable_instance<'p>(
        &'p self,
        slot: &PluginPosition,
        existing: &'p Arc<PluginArtifact>,
    ) -> Option<&'p Arc<PluginArtifact>> {
        let Some(plugin_module) = &existing.module else {
            return Some(existing);
        };
        let owner = slot.0.as_ref()?;
        let current = self
            .artifacts
            .module(&owner.namespace, existing.usage.module()?)?;
        if Arc::ptr_eq(plugin_module, current) {
            return Some(existing);
        }
        let candidate = self.old?.candidate_plugins.get(slot)?;
        let is_same =
            candidate.usage == existing.usage && Arc::ptr_eq(candidate.module.as_ref()?, current);
        is_same.then_some(candidate)
    }

    /// Creates the plugin for a `module/NAME` entry. Returns `None` if the entry is invalid or the
    /// module fails to compile, which is reported on the module.
    pub(super) fn create_module_plugin(
        &mut self,
        owner: Option<&Key>,
        index: usize,
        usage: &PluginUse,
        resolved: &ConfigWithSecrets,
    ) -> Option<PluginArtifact> {
        let pointer = format!("/plugins/{index}/name");
        let Some(owner) = owner else {
            let detail = format!(
                "`{}` cannot be a global plugin, because a module belongs to a namespace: list it in the namespace's `plugins`",
                usage.name
            );
            self.invalid(&Key::globals(), pointer, detail);
            return None;
        };
        if self.is_partial_namespace(&owner.namespace) {
            return None;
        }
        if let Some(error) = self.missing_module_error(&owner.namespace, usage.module()?) {
            self.report(owner, error.below(&pointer));
            return None;
        }
        self.configure_module(owner, index, usage, resolved)
    }

    /// Validates the entry's configuration against the module's schema, declares how it
    /// authenticates, and creates the instance.
    #[cfg(feature = "js")]
    fn configure_module(
        &mut self,
        owner: &Key,
        index: usize,
        usage: &PluginUse,
        resolved: &ConfigWithSecrets,
    ) -> Option<PluginArtifact> {
        use crate::order::ConfigSummary;
        use dgate_core::internal::plugin::DeclaredCredential;
        use dgate_core::plugin::{Behavior, Fact, Login, PluginInstance, Setup};
        use dgate_model::config::EntryPosition;
        use dgate_model::resource::ModuleUsage;
        use dgate_model::resource::masks::{is_mask, marked_fields};

        let modules = self.artifacts.modules.get(&owner.namespace)?;
        let module = modules.compiled.get(usage.module()?)?;
        let uncalled_hooks = modules.compiled.uncalled_hooks(usage.module()?);
        let schema = match module.plugin_schema() {
            Ok(schema) => schema,
            Err(error) => {
                self.invalid(owner, format!("/plugins/{index}/name"), error.to_string());
                return None;
            }
        };
        let pointer = format!("/plugins/{index}/config");
        let config = schema.with_defaults(&usage.config);
        let errors = schema.validate(&config, &pointer);
        if !errors.is_empty() {
            self.report_config_errors(owner, usage, errors);
            return None;
        }

        let secret_fields = resolved.secret_fields(&pointer);
        let setup = Setup::new(&*owner.namespace, "").for_instance(
            "",
            &self.compiler.plugin_host,
            &secret_fields,
        );
        let sensitive = marked_fields(schema.json(), &usage.config);
        // The Admin API replaces a submitted redaction mask with the stored value only for fields
        // already known to be sensitive. If the same change marks the field as sensitive, the mask
        // arrives here and must not be used as the value.
        let mut pointers = sensitive.iter().map(|field| field.pointer.as_str());
        if let Some(masked) =
            pointers.find(|field| usage.config.pointer(field).is_some_and(is_mask))
        {
            let detail = format!(
                "plugin `{}`: `{}` is hidden, and there is no stored value to keep: set a value, preferably as `${{secret:NAME}}`",
                usage.name,
                masked.trim_start_matches('/')
            );
            self.invalid(owner, format!("{pointer}{masked}"), detail);
            return None;
        }
        if module.exports_authenticate() {
            let declared = module
                .declared_credentials(&config)
                .unwrap_or_else(|detail| {
                    setup.warn_outdated("", &detail);
                    None
                });
            let login = match declared {
                Some(credentials) => DeclaredCredential::login(&credentials),
                None => {
                    // Like the service behind `forward-auth`, the module may read any part of the
                    // request.
                    let mut login = Login::new(vec![Fact::header(http::header::AUTHORIZATION)]);
                    login.is_delegated = true;
                    login
                }
            };
            setup.authenticates(login);
            setup.provides(Fact::Consumer);
        }
        let module_key = Key::new(Kind::Module, &*owner.namespace, usage.module()?);
        let mut token_header = None;
        let mut default_position = None;
        if let Some(stored) = self.state.get(&module_key)
            && let Spec::Module(spec) = &stored.spec
            && let Some(plugin) = spec.package.as_deref().and_then(shipped::find)
        {
            for cookie in plugin.cookies() {
                setup.owns_cookies(&cookie);
            }
            token_header = plugin.token_header(&config);
            default_position = plugin.entry_position();
            let module_usage = ModuleUsage {
                module: spec,
                config: &config,
                secret_fields: &secret_fields,
                route_env: None,
            };
            for unmet in module_usage.unmet_requirements() {
                setup.warn_outdated(&unmet.pointer, &unmet.detail);
            }
        }
        if let Some(name) = token_header {
            setup.declare("", Behavior::ReservesHeader(name.to_owned()));
        }
        let identity_headers = module.identity_headers();
        for pattern in &identity_headers.patterns {
            setup.declare("", Behavior::ReservesHeader(pattern.text()));
        }
        for detail in &identity_headers.errors {
            setup.warn_outdated("", detail);
        }
        for detail in &uncalled_hooks {
            setup.warn_outdated("", detail);
        }
        let mut settings = ConfigSummary::for_module(
            &config,
            !secret_fields.is_empty(),
            module.javascript_hooks(),
        );
        settings.exported_position = module.exported_position();
        settings.is_placed_before_auth = default_position == Some(EntryPosition::BeforeAuth);
        settings.issues_tokens = token_header.is_some();
        settings.shipped_name = self.shipped_name(owner, usage);
        Some(PluginArtifact {
            usage: usage.clone(),
            settings,
            condition: None,
            plugged: PluginInstance {
                hooks: Arc::new(module.with_config(&config)),
                layer: None,
                consumer: None,
            },
            handover: setup.handover.clone(),
            declared: Arc::new(setup.take_declarations()),
            secrets: resolved.register(Some(owner.namespace.as_str()), &sensitive),
            secret_fields,
            module: Some(module.clone()),
        })
    }

    /// Returns `None`, because modules fail to compile without the `js` feature.
    #[cfg(not(feature = "js"))]
    fn configure_module(
        &mut self,
        _: &Key,
        _: usize,
        _: &PluginUse,
        _: &ConfigWithSecrets,
    ) -> Option<PluginArtifact> {
        None
    }
}
