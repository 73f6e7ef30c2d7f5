//! Translates a `Filter` custom resource into a route's plugins and modules.
//!
//! A Filter has the permissions of a team, confined to its Kubernetes namespace. It cannot access
//! files, or other namespaces' services, secrets, modules or rate limit counters.

use super::handler::RouteHandler;
use super::view::StoreView;
use crate::kubernetes::objects::filter::{EnvValue, Filter, FilterModule};
use crate::kubernetes::objects::{ObjectKey, ObjectKind, Spec};
use crate::resource::{
    Resource, ResourceKey, SECRET_START, secret_reference, strings_mut, unique_name,
};
use dgate_model::config::PluginUse;
use dgate_model::resource::{Kind, plugin_files};
use serde_json::{Map, Value, json};

/// Plugins that are forbidden because they can reference any namespace's gateway services.
const PLUGINS_WITH_SERVICES: [&str; 2] = ["mirror", "traffic-split"];

/// Adds the named Filter to a route. An error is phrased as a clause that follows "because".
pub(super) fn add(
    view: &StoreView<'_>,
    namespace: &str,
    name: &str,
    handler: &mut RouteHandler,
) -> Result<(), String> {
    let key = ObjectKey::new(ObjectKind::Filter, namespace, name);
    if !view
        .settings
        .extensions
        .iter()
        .any(|allowed| allowed == namespace)
    {
        return Err(format!(
            "{key} is not allowed: add its namespace to the controller's `--extensions` (`controller.extensions` in the Helm chart)"
        ));
    }
    let result = match view.spec(&key) {
        Some(Spec::Filter(filter)) => FilterTranslator {
            view,
            key: &key,
            handler,
        }
        .add_filter(filter),
        Some(Spec::Unreadable(cause)) => Err(cause.clone()),
        _ => return Err(view.missing(&key)),
    };
    result.map_err(|cause| format!("{key} is invalid: {cause}"))
}

struct FilterTranslator<'r> {
    view: &'r StoreView<'r>,
    key: &'r ObjectKey,
    handler: &'r mut RouteHandler,
}

impl FilterTranslator<'_> {
    fn add_filter(&mut self, filter: &Filter) -> Result<(), String> {
        for (index, entry) in filter.plugins.iter().enumerate() {
            let result = self.add_plugin(filter, entry.clone());
            result.map_err(|cause| format!("spec.plugins[{index}]: {cause}"))?;
        }
        for (index, module) in filter.modules.iter().enumerate() {
            let result = self.add_module(filter, index, module);
            result.map_err(|cause| format!("spec.modules[{index}]: {cause}"))?;
        }
        Ok(())
    }

    fn add_plugin(&mut self, filter: &Filter, mut entry: Value) -> Result<(), String> {
        let name = plugin_name(&entry);
        let name = name.ok_or("expected the name of a plugin, or `{name: NAME, config: {…}}`")?;
        if PLUGINS_WITH_SERVICES.contains(&name) {
            return Err(format!(
                "the plugin `{name}` is not allowed in a Filter: use an HTTPRoute's `backendRefs` or `RequestMirror`"
            ));
        }
        if let Some(file) = plugin_files::referenced_by(name, &entry["config"]).first() {
            return Err(format!(
                "a Filter cannot reference files on the gateway: remove {}",
                file.field
            ));
        }
        if name == "rate-limit"
            && let Some(Value::String(zone)) = entry.pointer_mut("/config/zone")
        {
            *zone = unique_name([&self.key.namespace, "filter"], &json!({"zone": zone}));
        }
        if let Some(module) = module_name(&entry) {
            let name = self.module_plugin(filter, module)?;
            match entry.get_mut("name") {
                Some(field) => *field = name.into(),
                None => entry = name.into(),
            }
        }
        for text in strings_mut(&mut entry) {
            *text = self.replace_references(text)?;
        }
        self.handler.add_plugin_with_secrets(entry);
        Ok(())
    }

    /// The gateway's plugin name for a module of this Filter. Other modules are out of reach,
    /// because they may hold secrets.
    fn module_plugin(&self, filter: &Filter, name: &str) -> Result<String, String> {
        let has_name = |module: &FilterModule| module.name.as_deref() == Some(name);
        let index = filter.modules.iter().position(has_name).ok_or_else(|| {
            format!("a Filter can list only its own modules: add `name: {name}` to an item of `spec.modules`")
        })?;
        if filter.modules[index + 1..].iter().any(has_name) {
            return Err(format!(
                "several modules have the name `{name}`: rename one"
            ));
        }
        Ok(format!(
            "{}{}",
            PluginUse::MODULE_PREFIX,
            self.named_module_key(name).name
        ))
    }

    fn named_module_key(&self, name: &str) -> ResourceKey {
        ResourceKey::new(Kind::Module, self.key.readable(), &json!(name))
    }

    /// Makes each `${secret:NAME/KEY}` refer to a copy of that entry in the gateway.
    fn replace_references(&mut self, text: &str) -> Result<String, String> {
        let mut pieces = text.split(SECRET_START);
        let mut replaced = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            let syntax_hint =
                "expected `${secret:NAME/KEY}` for an entry of a Secret in this namespace";
            let (reference, rest) = piece.split_once('}').ok_or(syntax_hint)?;
            let (name, entry) = reference.split_once('/').ok_or(syntax_hint)?;
            replaced += &secret_reference(&self.add_secret(name, entry)?);
            replaced += rest;
        }
        Ok(replaced)
    }

    fn add_secret(&mut self, name: &str, entry: &str) -> Result<ResourceKey, String> {
        let secret = ObjectKey::new(ObjectKind::Secret, &self.key.namespace, name);
        let text = self.view.text(&secret, entry)?;
        Ok(self.handler.add_secret(&secret, entry, text))
    }

    fn add_module(
        &mut self,
        filter: &Filter,
        index: usize,
        module: &FilterModule,
    ) -> Result<(), String> {
        let source = match (&module.source, &module.config_map) {
            (Some(source), None) => source.as_str(),
            (None, Some(entry)) => {
                let config_map =
                    ObjectKey::new(ObjectKind::ConfigMap, &self.key.namespace, &entry.name);
                self.view.text(&config_map, &entry.key)?
            }
            _ => return Err("set either `source` or `configMap`".to_owned()),
        };
        let mut env = Map::new();
        let mut dependencies = Vec::new();
        for (name, value) in &module.env {
            let value = match value {
                EnvValue::Text(text) => json!(text),
                EnvValue::Secret { secret } => {
                    let secret = self.add_secret(&secret.name, &secret.key)?;
                    dependencies.push(secret.clone());
                    json!({"secret": secret.name})
                }
            };
            env.insert(name.clone(), value);
        }
        let mut fields =
            json!({"source": source, "env": env, "private": true, "permissions": {"state": []}});
        if let Some(hosts) = &module.permissions.net {
            fields["permissions"]["net"] = json!(hosts);
        }
        if let Some(name) = module.name.as_deref() {
            // Otherwise, a forgotten entry would leave the route without the module's
            // authentication.
            if !filter
                .plugins
                .iter()
                .any(|entry| module_name(entry) == Some(name))
            {
                return Err(format!(
                    "the module is unused: list `module/{name}` in `spec.plugins`, or remove `name`"
                ));
            }
            let resource = Resource::new(
                self.named_module_key(name),
                &self.key.to_source(),
                fields,
                dependencies,
            );
            self.handler.resources.push(resource);
            return Ok(());
        }
        let key = ResourceKey::new(Kind::Module, self.key.readable(), &json!(index));
        self.handler.add_module(Resource::new(
            key,
            &self.key.to_source(),
            fields,
            dependencies,
        ));
        Ok(())
    }
}

fn plugin_name(entry: &Value) -> Option<&str> {
    entry.as_str().or(entry["name"].as_str())
}

fn module_name(entry: &Value) -> Option<&str> {
    plugin_name(entry)?.strip_prefix(PluginUse::MODULE_PREFIX)
}
