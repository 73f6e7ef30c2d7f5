//! Builds the resources with which the gateway validates a part of a Filter in a dry run.

use super::backend;
use super::hooks::{self, Usage};
use crate::kubernetes::objects::ObjectKey;
use crate::kubernetes::objects::filter::Filter;
use crate::kubernetes::store::FilterPart;
use crate::kubernetes::translate::handler::RouteHandler;
use crate::kubernetes::translate::probe::Probe;
use crate::kubernetes::translate::view::StoreView;
use crate::resource::{Resource, ResourceKey, fingerprint};
use dgate_model::resource::Kind;
use serde_json::{Value, json};
use std::sync::Arc;

/// Returns `None` if the Filter does not have this part.
pub(super) fn build(
    view: &StoreView<'_>,
    key: &ObjectKey,
    filter: &Filter,
    part: FilterPart,
) -> Result<Option<Probe>, String> {
    let resources = match part {
        FilterPart::Hooks if filter.has_hooks() => route(view, key, filter)?,
        FilterPart::Backend if !filter.backend.is_empty() => {
            vec![service(
                key,
                "backend probe",
                backend::settings(filter)?.into(),
            )]
        }
        _ => return Ok(None),
    };
    let versions: Vec<_> = resources
        .iter()
        .map(|resource| resource.fingerprint)
        .collect();
    let module_names = filter
        .modules
        .iter()
        .map(|module| module.name.as_ref().unwrap_or(&key.name).clone())
        .collect();
    // The route lists the modules without a name after the Filter's plugins.
    let unnamed = (0..filter.modules.len()).filter(|index| filter.modules[*index].name.is_none());
    let entries = (filter.plugins.len()..).map(|position| format!("/plugins/{position}/"));
    Ok(Some(Probe {
        part,
        resources,
        fingerprint: fingerprint(versions),
        module_names,
        unnamed_modules: entries.zip(unnamed).collect(),
    }))
}

/// Returns a route that has the Filter's plugins and modules, with the resources that it needs.
fn route(
    view: &StoreView<'_>,
    key: &ObjectKey,
    filter: &Filter,
) -> Result<Vec<Arc<Resource>>, String> {
    let mut handler = RouteHandler::default();
    hooks::add(view, key, filter, Usage::Probe, &mut handler)?;
    // Another Filter may measure the usage for a budget, which is checked on each real route.
    if filter.has_plugin("rate-limit") && !filter.has_plugin("token-usage") {
        let prices = json!({"*": {"input": 1, "output": 1}});
        handler.add_plugin("token-usage", json!({"prices": prices}));
    }
    let service = service(key, "route probe", json!({}));
    let route_key = ResourceKey::new(Kind::Route, key.readable(), &json!("probe"));
    // A host of its own prevents conflicts with other routes.
    let host = format!("{:x}.filter.invalid", fingerprint(key));
    let mut fields = json!({"hosts": [host], "service": *service.key.name});
    handler.write_to(&mut fields);
    let route = Resource::new(route_key, &key.to_source(), fields, Vec::new());
    handler.resources.extend([service, route]);
    Ok(handler.resources)
}

fn service(filter: &ObjectKey, identity: &str, mut fields: Value) -> Arc<Resource> {
    let key = ResourceKey::new(Kind::Service, filter.readable(), &json!(identity));
    fields["urls"] = json!([]);
    Resource::new(key, &filter.to_source(), fields, Vec::new())
}
