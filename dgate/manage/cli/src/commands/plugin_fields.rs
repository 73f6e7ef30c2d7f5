//! The `plugins.NAME.FIELD=VALUE` arguments of `dgate put`. They create a resource and its plugins
//! in one step, which is required for a route without a service.

use serde_json::{Value, json};

use super::failure::Failure;
use super::http::Api;
use super::{fields, plugins};

/// A field of a plugin's configuration.
pub(super) struct PluginField<'a> {
    plugin: &'a str,
    /// `FIELD=VALUE`
    assignment: &'a str,
}

impl<'a> PluginField<'a> {
    /// Returns `None` unless the argument has the form `plugins.NAME.FIELD=VALUE`.
    pub(super) fn parse(field: &'a str) -> Option<Self> {
        let (plugin, assignment) = field.strip_prefix("plugins.")?.split_once('.')?;
        (!plugin.contains('=')).then_some(Self { plugin, assignment })
    }

    /// Sets the field in `resource`, appending the plugin if it is not listed yet.
    pub(super) fn set(
        &self,
        resource: &mut Value,
        api: &Api,
        namespace: &str,
        operation: &str,
    ) -> Result<(), Failure> {
        let plugin = plugins::find(api, namespace, self.plugin, operation)?.message;
        let names = [plugin.name.clone(), plugins::stored_name(&plugin)];
        let Some(list) = plugin_list(resource) else {
            let hint = "write it as `plugins=NAME,NAME`";
            return Err(Failure::usage(operation, "`plugins` is not a list", hint));
        };
        let is_this_plugin = |item: &Value| {
            names
                .iter()
                .any(|name| *item == *name || item["name"] == *name)
        };
        let at = list.iter().position(is_this_plugin).unwrap_or(list.len());
        if at == list.len() {
            list.push(Value::Null);
        }
        if !list[at].is_object() {
            list[at] = json!({"name": list[at].as_str().unwrap_or(&plugin.name)});
        }
        fields::set(
            &mut list[at]["config"],
            &[self.assignment.to_owned()],
            &plugin.schema,
        )
    }
}

fn plugin_list(resource: &mut Value) -> Option<&mut Vec<Value>> {
    let fields = resource.as_object_mut()?;
    fields.entry("plugins").or_insert(json!([])).as_array_mut()
}
