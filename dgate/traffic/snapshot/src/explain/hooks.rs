//! Adds a route's plugins and modules to a request explanation, the report on how the gateway would
//! handle a request. The report shows where each is configured and what it may do at runtime. Their
//! settings are never read, because they may contain secrets.
//!
//! Two kinds of plugins also run for requests that are rejected before the route's stack: plugins
//! with *outer layers*, such as error pages, and *exclusive* plugins such as `cors`, of which only
//! the most specific instance runs.

use super::super::CompiledRoute;
use super::super::compile::{Artifacts, ListedPlugin};
use super::super::entry_condition::{Gate, Subject, Verdict};
use super::super::order::{ExclusivePlugin, HandlerMove, Reach};
use dgate_api::explanation::{ExplainedHooks, Explanation, Outcome, SkippedPlugin};
use dgate_api::messages::{Checked, OrderedPlugin};
use dgate_core::hook::HookSet;
use dgate_core::plugin::{Behavior, Fact, PluginInstance};
use dgate_core::{Error, Registry};
use dgate_model::resource::{Key, Kind};
use std::sync::Arc;

/// The plugins that are listed for a route, or for a namespace.
pub(super) struct StackExplainer<'a> {
    pub(super) artifacts: &'a Artifacts,
    registry: &'a Registry,
    /// The global plugins, followed by the namespace, service and route plugins.
    listed: Vec<ListedPlugin<'a>>,
}

impl<'a> StackExplainer<'a> {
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
        let listed = artifacts.plugins_for(owners.into_iter().flatten());
        Self {
            artifacts,
            registry,
            listed,
        }
    }

    fn find(&self, plugged: &PluginInstance) -> Option<&ListedPlugin<'a>> {
        let mut listed = self.listed.iter();
        listed.find(|instance| Arc::ptr_eq(&instance.plugged.hooks, &plugged.hooks))
    }

    /// Reports the plugins that run even if the route's stack does not: plugins with outer layers,
    /// and `exclusive` plugins.
    pub(super) fn report_outer(
        &self,
        exclusive: &[ExclusivePlugin],
        subject: &Subject<'_>,
        report: &mut Explanation,
    ) {
        report.plugins.clear();
        let outer = self.listed.iter().filter(|p| !p.declared.outer.is_empty());
        for instance in outer {
            if !report_if_skipped(instance, subject, report) {
                report.plugins.push(describe(instance));
            }
        }
        for plugin in exclusive {
            if !is_overridden_for(&plugin.gate, subject)
                && let Some(instance) = self.find(&plugin.plugged)
                && !report_if_skipped(instance, subject, report)
            {
                report.plugins.push(describe(instance));
            }
        }
    }

    /// Reports that a plugin serves the path itself, such as an OpenID Connect callback.
    pub(super) fn report_plugin_endpoint(&self, subject: &Subject<'_>, report: &mut Explanation) {
        let path = report.route.as_ref().map_or("", |route| &route.path);
        let serves = |p: &&ListedPlugin<'_>| {
            p.declared
                .paths
                .iter()
                .any(|(endpoint, _)| endpoint == path)
        };
        let plugin = self.listed.iter().find(serves).map(describe);
        let name = plugin.as_ref().map_or("", |plugin| &plugin.name);
        let summary = format!("plugin `{name}` serves the path `{path}` itself");
        self.report_outer(&[], subject, report);
        report.plugins.extend(plugin);
        report.conclude(Outcome::Handler, summary);
    }

    /// Lists the plugins and modules in execution order. Plugins that a more specific instance
    /// overrides follow the other plugins.
    pub(super) fn describe_order(&self, route: &CompiledRoute, checked: &mut Checked) {
        let ordered = |instance: &ListedPlugin<'_>, runs, note| OrderedPlugin {
            name: instance.name.to_owned(),
            origin: origin(instance).to_owned(),
            index: instance.listing().index,
            runs,
            note,
            moved: route.order.explain_move(instance.listing()),
        };
        let mut plugins = Vec::new();
        for (entry, instance) in self.plugin_entries(route) {
            let condition = instance.condition.map(|own| format!("runs {own}"));
            plugins.push(ordered(instance, entry.runs(), entry.note().or(condition)));
        }
        for instance in self.overridden(route) {
            plugins.push(ordered(instance, false, Some(OVERRIDDEN.to_owned())));
        }
        let modules = module_entries(route).enumerate();
        let modules = modules.map(|(index, (entry, name))| OrderedPlugin {
            name: name.clone(),
            origin: "route".to_owned(),
            index,
            runs: entry.runs(),
            note: entry.note(),
            moved: None,
        });
        checked.plugins = Some(plugins);
        checked.modules = modules.collect();
        checked.responder = responder_name(route).map(str::to_owned);
    }

    fn plugin_entries<'r>(
        &self,
        route: &'r CompiledRoute,
    ) -> impl Iterator<Item = (Entry<'r>, &ListedPlugin<'a>)> {
        let plugins = route.order.plugins().iter().enumerate();
        plugins.filter_map(move |(position, plugged)| {
            Some((Entry { route, position }, self.find(plugged)?))
        })
    }

    fn overridden(&self, route: &CompiledRoute) -> impl Iterator<Item = &ListedPlugin<'a>> {
        let listed = self.listed.iter();
        listed.filter(move |instance| !is_used(instance, route))
    }

    /// Reports the whole stack of a route.
    ///
    /// # Errors
    /// The path is ambiguous for the condition of an entry.
    pub(super) fn report(
        &self,
        route: &CompiledRoute,
        subject: &Subject<'_>,
        report: &mut Explanation,
    ) -> Result<StackOutcome, Error> {
        let mut capabilities = Capabilities::default();
        let mut responder = route.order.plan().responder();
        let mut conditional_responder = None;
        for (entry, instance) in self.plugin_entries(route) {
            let title = entry.title();
            let gate = route.order.gate(entry.position);
            if gate.is_some_and(|gate| is_overridden_for(gate, subject)) {
                let origin = origin(instance);
                report
                    .notes
                    .push(format!("{title} ({origin}) {OVERRIDDEN}"));
                continue;
            }
            if conditional_responder.is_some() && instance.declared.outer.is_empty() {
                continue;
            }
            if entry.runs()
                && let Some(condition) = instance.condition
            {
                match condition.verdict(subject) {
                    Verdict::Skipped(_) => {
                        report_if_skipped(instance, subject, report);
                        continue;
                    }
                    Verdict::Uncertain if condition.is_evaded_by(subject.path) => {
                        return Err(condition.evasion_error());
                    }
                    Verdict::Uncertain if condition.reads_groups() => {
                        let note = format!("{title} depends on the consumer: it runs {condition}");
                        report.notes.push(note);
                    }
                    Verdict::Runs | Verdict::Uncertain if condition.response.is_some() => {
                        responder = Some(entry.position);
                        conditional_responder = Some(title.clone());
                    }
                    Verdict::Runs | Verdict::Uncertain => {}
                }
            }
            if let Some(note) = entry.note() {
                let origin = origin(instance);
                report.notes.push(format!("{title} ({origin}) {note}"));
            }
            if !entry.runs() {
                continue;
            }
            let mut described = ExplainedHooks {
                moved: route.order.explain_move(instance.listing()),
                ..describe(instance)
            };
            let runs_handler = entry.reach() == Reach::AllHooks;
            described
                .hooks
                .retain(|hook| runs_handler || hook != "request_handler");
            report.plugins.push(described);
            let hooks = effective_hooks(instance);
            let mut behaviors = instance.declared.role.behaviors.iter();
            let may_respond = behaviors.any(|(_, behavior)| *behavior == Behavior::MayRespond);
            match self.registry.get(instance.name) {
                // The summary names the responder.
                _ if responder == Some(entry.position) => {}
                // An exclusive plugin such as `cors` responds only to preflights.
                Some(plugin) if plugin.is_exclusive() => {}
                // A plugin that looks up consumers authenticates requests.
                Some(plugin) if plugin.consumers() => capabilities.authenticators.push(title),
                // A handler that normally forwards requests, such as a cache, does not replace the
                // service.
                Some(plugin) if plugin.calls_next() && (!may_respond || responder.is_some()) => {
                    capabilities.request_modifiers.push(title)
                }
                None if is_authenticating_module(instance) => {
                    report.notes.extend(credentials_note(instance));
                    capabilities.authenticators.push(title);
                    capabilities.add(entry, hooks, false);
                }
                _ => capabilities.add(entry, hooks, instance.plugged.layer.is_some()),
            }
        }
        for instance in self.overridden(route) {
            let (name, origin) = (instance.name, origin(instance));
            let note = format!("plugin `{name}` ({origin}) {OVERRIDDEN}");
            report.notes.push(note);
        }
        for (entry, name) in module_entries(route) {
            let title = entry.title();
            let note = entry.note().map(|note| format!("{title} {note}"));
            report.notes.extend(note);
            if !entry.runs() || conditional_responder.is_some() {
                continue;
            }
            let hooks = self.artifacts.exported_hooks(&route.info.namespace, name);
            capabilities.add(entry, hooks, false);
            report.modules.push(ExplainedHooks {
                name: name.clone(),
                origin: "route".to_owned(),
                moved: None,
                hooks: hooks.names().map(str::to_owned).collect(),
            });
        }
        if responder.is_some() {
            capabilities.upstream_selectors.clear();
        }
        Ok(StackOutcome {
            handler: capabilities.report(report),
            responder: conditional_responder.or_else(|| responder_title(route)),
        })
    }
}

/// What may respond to a request in place of the service, as titles for a message.
pub(super) struct StackOutcome {
    /// The first request handler that can respond.
    pub(super) handler: Option<String>,
    /// The plugin that responds unless a handler does.
    pub(super) responder: Option<String>,
}

/// Returns whether the entry's condition skips the request, and reports the reason if so.
fn report_if_skipped(
    instance: &ListedPlugin<'_>,
    subject: &Subject<'_>,
    report: &mut Explanation,
) -> bool {
    let Some(Verdict::Skipped(reason)) = instance.condition.map(|own| own.verdict(subject)) else {
        return false;
    };
    report.skipped_plugins.push(SkippedPlugin {
        name: instance.name.to_owned(),
        origin: origin(instance).to_owned(),
        reason: reason.to_string(),
    });
    true
}

/// Returns whether a more specific instance of an exclusive plugin runs for the request.
fn is_overridden_for(gate: &Gate, subject: &Subject<'_>) -> bool {
    let mut others = gate.overridden_by.iter();
    others.any(|other| !other.verdict(subject).is_skipped())
}

const OVERRIDDEN: &str = "does not run, because only the most specific one applies";

/// A plugin or module at a position of the route's plan.
#[derive(Clone, Copy)]
struct Entry<'r> {
    route: &'r CompiledRoute,
    position: usize,
}

impl Entry<'_> {
    fn title(self) -> String {
        let order = &self.route.order;
        match order.plugins().get(self.position) {
            Some(plugin) => format!("plugin `{}`", plugin.hooks.name()),
            None => {
                let name = order.modules().get(self.position - order.plugins().len());
                format!("module `{}`", name.map_or("", String::as_str))
            }
        }
    }

    fn reach(self) -> Reach {
        let plan = self.route.order.plan();
        plan.reach(self.position)
    }

    fn runs(self) -> bool {
        self.reach() != Reach::Skipped
    }

    /// Describes how the entry deviates from the listed order, as a clause that follows its name.
    fn note(self) -> Option<String> {
        let skipped = match self.reach() {
            Reach::Skipped => "does not run",
            Reach::WithoutHandler => "does not run its request handler",
            Reach::AllHooks => return self.move_note(),
        };
        let responder = responder_title(self.route)?;
        Some(format!("{skipped}, because {responder} responds first"))
    }

    fn move_note(self) -> Option<String> {
        let moved = self.route.order.plan().moved_handler(self.position)?;
        let reason = match moved.reason {
            HandlerMove::AfterAccessControl => "request handlers follow the access control",
            HandlerMove::Declared => "that handler belongs directly before the service",
            HandlerMove::ReplacesService => "that handler takes the place of a service",
            HandlerMove::FollowsGuard => "an earlier request handler runs there",
            HandlerMove::Setting => "of `request_handlers: last`",
        };
        let position = moved.after;
        let later = Self { position, ..self }.title();
        Some(format!(
            "runs its request handler after {later}, because {reason}"
        ))
    }
}

fn module_entries(route: &CompiledRoute) -> impl Iterator<Item = (Entry<'_>, &String)> {
    let positions = route.order.plugins().len()..;
    let entries = positions.map(move |position| Entry { route, position });
    entries.zip(route.order.modules())
}

fn responder_name(route: &CompiledRoute) -> Option<&str> {
    let position = route.order.plan().responder()?;
    Some(route.order.plugins().get(position)?.hooks.name())
}

/// Names the plugin that responds to every request of the route, if there is one.
fn responder_title(route: &CompiledRoute) -> Option<String> {
    responder_name(route).map(|name| format!("plugin `{name}`"))
}

/// The plugins and modules that can change the outcome, grouped by capability.
#[derive(Default)]
struct Capabilities {
    authenticators: Vec<String>,
    request_modifiers: Vec<String>,
    /// With the index of each handler's stage.
    handlers: Vec<(usize, String)>,
    upstream_selectors: Vec<String>,
}

impl Capabilities {
    fn add(&mut self, entry: Entry<'_>, hooks: HookSet, is_layer: bool) {
        let title = entry.title();
        if is_layer || hooks.contains(HookSet::REQUEST_MODIFIER) || hooks.contains(HookSet::GUARD) {
            self.request_modifiers.push(title.clone());
        }
        if hooks.contains(HookSet::FETCH_UPSTREAM) {
            self.upstream_selectors.push(title.clone());
        }
        if entry.reach() == Reach::AllHooks && hooks.contains(HookSet::REQUEST_HANDLER) {
            let plan = entry.route.order.plan();
            let stage =
                plan.first_stage(|stage| stage.entry == entry.position && stage.is_handler());
            self.handlers.push((stage, title));
        }
    }

    /// Adds the notes, and returns the first handler.
    fn report(mut self, report: &mut Explanation) -> Option<String> {
        self.handlers.sort();
        let mut handlers = self.handlers.into_iter().map(|(_, title)| title);
        let first_handler = handlers.next();
        for (titles, capability) in [
            (
                self.authenticators,
                "can reject the request: the explanation checks no credentials",
            ),
            (
                self.request_modifiers,
                "can change the request or respond at run time",
            ),
            (
                handlers.collect(),
                "can respond if the request is passed on",
            ),
            (
                self.upstream_selectors,
                "can choose another upstream for each attempt",
            ),
        ] {
            let subject = match &*titles {
                [] => continue,
                [only] => only.clone(),
                [others @ .., last] => format!("{} and {last}", others.join(", ")),
            };
            report.notes.push(format!("{subject} {capability}"));
        }
        first_handler
    }
}

fn is_used(instance: &ListedPlugin<'_>, route: &CompiledRoute) -> bool {
    let mut used = route.order.plugins().iter();
    used.any(|plugged| Arc::ptr_eq(&instance.plugged.hooks, &plugged.hooks))
}

fn origin(instance: &ListedPlugin<'_>) -> &'static str {
    instance.owner.map_or("global", |kind| kind.singular())
}

fn effective_hooks(instance: &ListedPlugin<'_>) -> HookSet {
    let points = instance.plugged.hooks.points();
    let Some(mut hooks) = instance.settings.module_hooks else {
        return points;
    };
    // `module_hooks` covers only the module's code. Add the handler that serves static assets, and
    // the completion hook that the entry enables.
    for added in [HookSet::REQUEST_HANDLER, HookSet::REQUEST_COMPLETE] {
        if points.contains(added) {
            hooks = hooks | added;
        }
    }
    hooks
}

fn is_authenticating_module(instance: &ListedPlugin<'_>) -> bool {
    instance.settings.module_hooks.is_some() && instance.declared.role.login.is_some()
}

/// Describes where a module reads its credential, if the module declares this.
fn credentials_note(instance: &ListedPlugin<'_>) -> Option<String> {
    let login = instance.declared.role.login.as_ref()?;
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
        // The name may come from the plugin's configuration, so omit it if that contains a secret.
        locations.push(if instance.settings.has_secrets {
            format!("a {kind}")
        } else {
            format!("the {kind} `{name}`")
        });
    }
    let plugin = instance.name;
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

fn describe(instance: &ListedPlugin<'_>) -> ExplainedHooks {
    let authenticate = is_authenticating_module(instance).then_some("authenticate");
    let hooks = authenticate
        .into_iter()
        .chain(effective_hooks(instance).names());
    ExplainedHooks {
        name: instance.name.to_owned(),
        origin: origin(instance).to_owned(),
        moved: None,
        hooks: hooks.map(str::to_owned).collect(),
    }
}
