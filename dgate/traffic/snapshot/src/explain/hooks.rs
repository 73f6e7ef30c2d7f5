//! Lists the plugins and modules of a stack with their origins, and says what they may do at run time. Their settings are
//! never read, because they may have secrets.

use super::super::CompiledRoute;
use super::super::compile::{Artifacts, ListedPlugin};
use dgate_api::explanation::{ExplainedHooks, Explanation, Outcome};
use dgate_api::messages::OrderedPlugin;
use dgate_core::Registry;
use dgate_core::hook::HookSet;
use dgate_core::plugin::{Fact, Plugged};
use dgate_model::resource::{Key, Kind};
use std::sync::Arc;

/// The plugins that are listed for a route, or for a namespace.
pub(super) struct Stack<'a> {
    pub(super) artifacts: &'a Artifacts,
    registry: &'a Registry,
    /// Global ones first, then those of the namespace, the service and the route.
    listed: Vec<ListedPlugin<'a>>,
}

impl<'a> Stack<'a> {
    pub(super) fn new(
        artifacts: &'a Artifacts,
        registry: &'a Registry,
        namespace: &str,
        route: Option<&CompiledRoute>,
    ) -> Self {
        let info = route.map(|route| &route.info);
        let service = info.and_then(|info| info.service.as_deref());
        let owners = [
            Some(Key::namespace(namespace)),
            service.map(|name| Key::new(Kind::Service, namespace, name)),
            info.map(|info| Key::new(Kind::Route, namespace, &*info.name)),
        ];
        let listed = if info.is_some_and(|info| artifacts.is_outside_plugins(info)) {
            Vec::new()
        } else {
            artifacts.plugins_of(owners.into_iter().flatten())
        };
        Self {
            artifacts,
            registry,
            listed,
        }
    }

    fn find(&self, plugged: &Plugged) -> Option<&ListedPlugin<'a>> {
        let mut listed = self.listed.iter();
        listed.find(|placed| Arc::ptr_eq(&placed.plugged.hooks, &plugged.hooks))
    }

    /// Reports the plugins that also see responses from outside the stack: those with outer layers, and the `exclusive` ones.
    pub(super) fn report_outer(&self, exclusive: &[Plugged], report: &mut Explanation) {
        let outer = self.listed.iter().filter(|p| !p.declared.outer.is_empty());
        let exclusive = exclusive.iter().filter_map(|plugged| self.find(plugged));
        report.plugins = outer.chain(exclusive).map(described).collect();
    }

    /// Reports that a plugin serves the path itself, such as the callback of a login.
    pub(super) fn report_own_path(&self, report: &mut Explanation) {
        let path = report.route.as_ref().map_or("", |route| &route.path);
        let serves = |p: &&ListedPlugin<'_>| p.declared.paths.iter().any(|(own, _)| own == path);
        let plugin = self.listed.iter().find(serves).map(described);
        let name = plugin.as_ref().map_or("", |plugin| &plugin.name);
        let summary = format!("plugin `{name}` serves the path `{path}` itself");
        self.report_outer(&[], report);
        report.plugins.extend(plugin);
        report.conclude(Outcome::Handler, summary);
    }

    /// The plugins that run, in their order, and then those that a more specific one replaces.
    pub(super) fn order(&self, route: &CompiledRoute) -> Vec<OrderedPlugin> {
        let ordered = |placed: &ListedPlugin<'_>, runs| OrderedPlugin {
            name: placed.name.to_owned(),
            origin: origin(placed).to_owned(),
            runs,
            moved: route.order.explain_move(placed.listing()),
        };
        let running = route.order.plugins().iter().filter_map(|p| self.find(p));
        let mut all: Vec<_> = running.map(|placed| ordered(placed, true)).collect();
        let unused = self.listed.iter().filter(|placed| !is_used(placed, route));
        all.extend(unused.map(|placed| ordered(placed, false)));
        all
    }

    /// Reports the whole stack of a route. Returns the first plugin or module that responds in place of the service.
    pub(super) fn report(&self, route: &CompiledRoute, report: &mut Explanation) -> Option<String> {
        let mut roles = Roles::default();
        for placed in route.order.plugins().iter().filter_map(|p| self.find(p)) {
            let entry = self.registry.get(placed.name);
            let title = format!("plugin `{}`", placed.name);
            let hooks = hooks_of(placed);
            let is_layer = placed.plugged.layer.is_some();
            match entry {
                // It responds only to preflights.
                Some(entry) if entry.decides_alone() => {}
                Some(entry) if entry.consumers() => roles.authenticating.push(title),
                Some(entry) if entry.passes_on() => roles.changing.push(title),
                None if is_authenticating_module(placed) => {
                    report.notes.extend(credentials_note(placed));
                    roles.authenticating.push(title.clone());
                    roles.add(title, hooks, false);
                }
                _ => roles.add(title, hooks, is_layer),
            }
            report.plugins.push(ExplainedHooks {
                moved: route.order.explain_move(placed.listing()),
                ..described(placed)
            });
        }
        for placed in self.listed.iter().filter(|placed| !is_used(placed, route)) {
            report.notes.push(format!(
                "plugin `{}` ({}) does not run, because only the most specific one applies",
                placed.name,
                origin(placed)
            ));
        }
        for name in route.order.modules() {
            let hooks = self.artifacts.hooks_of_module(&route.info.namespace, name);
            roles.add(format!("module `{name}`"), hooks, false);
            report.modules.push(ExplainedHooks {
                name: name.clone(),
                origin: "route".to_owned(),
                moved: None,
                hooks: hooks.names().map(str::to_owned).collect(),
            });
        }
        roles.report(report)
    }
}

/// The plugins and modules that can change the outcome, by what they can do.
#[derive(Default)]
struct Roles {
    authenticating: Vec<String>,
    changing: Vec<String>,
    handling: Vec<String>,
    choosing: Vec<String>,
}

impl Roles {
    fn add(&mut self, title: String, hooks: HookSet, is_layer: bool) {
        if is_layer || hooks.contains(HookSet::REQUEST_MODIFIER) || hooks.contains(HookSet::GUARD) {
            self.changing.push(title.clone());
        }
        if hooks.contains(HookSet::FETCH_UPSTREAM) {
            self.choosing.push(title.clone());
        }
        if hooks.contains(HookSet::REQUEST_HANDLER) {
            self.handling.push(title);
        }
    }

    /// Adds the notes, and returns the first handler.
    fn report(mut self, report: &mut Explanation) -> Option<String> {
        let first_handler = (!self.handling.is_empty()).then(|| self.handling.remove(0));
        for (titles, what) in [
            (
                self.authenticating,
                "can reject the request: the explanation checks no credentials",
            ),
            (
                self.changing,
                "can change the request or respond at run time",
            ),
            (self.handling, "can respond if the request is passed on"),
            (
                self.choosing,
                "can choose another upstream for each attempt",
            ),
        ] {
            let subject = match &*titles {
                [] => continue,
                [only] => only.clone(),
                [others @ .., last] => format!("{} and {last}", others.join(", ")),
            };
            report.notes.push(format!("{subject} {what}"));
        }
        first_handler
    }
}

fn is_used(placed: &ListedPlugin<'_>, route: &CompiledRoute) -> bool {
    let mut used = route.order.plugins().iter();
    used.any(|plugged| Arc::ptr_eq(&placed.plugged.hooks, &plugged.hooks))
}

fn origin(placed: &ListedPlugin<'_>) -> &'static str {
    placed.owner.map_or("global", |kind| kind.singular())
}

fn hooks_of(placed: &ListedPlugin<'_>) -> HookSet {
    let points = placed.plugged.hooks.points();
    let Some(mut hooks) = placed.settings.module_hooks else {
        return points;
    };
    // Static assets add a handler, and the entry enables the completion hook.
    for added in [HookSet::REQUEST_HANDLER, HookSet::REQUEST_COMPLETE] {
        if points.contains(added) {
            hooks = hooks | added;
        }
    }
    hooks
}

fn is_authenticating_module(placed: &ListedPlugin<'_>) -> bool {
    placed.settings.module_hooks.is_some() && placed.declared.role.login.is_some()
}

/// Says where a module reads its credential, if the module declares that.
fn credentials_note(placed: &ListedPlugin<'_>) -> Option<String> {
    let login = placed.declared.role.login.as_ref()?;
    if login.is_delegated {
        return None;
    }
    let mut locations = Vec::new();
    for credential in &login.credentials {
        let (kind, name) = match credential {
            Fact::Header(name) => ("header", name),
            Fact::Query(name) => ("query parameter", name),
            Fact::Cookie(name) => ("cookie", name),
            _ => continue,
        };
        // The name may come from the configuration.
        locations.push(if placed.settings.has_secrets {
            format!("a {kind}")
        } else {
            format!("the {kind} `{name}`")
        });
    }
    let plugin = placed.name;
    if locations.is_empty() {
        return Some(format!(
            "plugin `{plugin}` reads no credential from a header, query parameter or cookie"
        ));
    }
    let hiding = if login.hides_credentials {
        ", and hides it from the upstream"
    } else {
        ""
    };
    Some(format!(
        "plugin `{plugin}` reads its credential from {}{hiding}",
        locations.join(" or ")
    ))
}

fn described(placed: &ListedPlugin<'_>) -> ExplainedHooks {
    let authenticate = is_authenticating_module(placed).then_some("authenticate");
    let hooks = authenticate.into_iter().chain(hooks_of(placed).names());
    ExplainedHooks {
        name: placed.name.to_owned(),
        origin: origin(placed).to_owned(),
        moved: None,
        hooks: hooks.map(str::to_owned).collect(),
    }
}
