//! Checks the secrets and collections that the `env` of modules and routes names, and gives modules the values of a route.

use super::{Problem, ProblemKind, Run};
use dgate_core::Hooks;
use dgate_model::config::join;
use dgate_model::resource::{self, Env, Key};
use std::sync::Arc;

impl Run<'_> {
    /// Reports references to missing resources. `pointer` is the place of `env` in the resource.
    pub(super) fn check_env(&mut self, key: &Key, pointer: &str, env: &Env) {
        for (name, value) in env {
            let needed = value.needs(&key.namespace);
            let Some(needed) = needed.filter(|needed| self.state.get(needed).is_none()) else {
                continue;
            };
            let Key {
                kind,
                namespace,
                name: missing,
            } = &needed;
            self.problems.push(Problem {
                key: key.clone(),
                pointer: join(pointer, name),
                detail: format!("{kind} `{missing}` does not exist in namespace `{namespace}`"),
                other: Some(needed),
                kind: ProblemKind::Invalid,
                within: None,
            });
        }
    }

    /// The modules of a route, each with the values that the route sets for it.
    pub(super) fn with_env(
        &self,
        route: &resource::Route,
        modules: &[Arc<dyn Hooks>],
    ) -> Vec<Arc<dyn Hooks>> {
        #[cfg(feature = "js")]
        let own = |name: &String| -> Option<Arc<dyn Hooks>> {
            let env = route.module_env.get(name)?;
            let module = self
                .kept
                .modules
                .get(&route.namespace)?
                .compiled
                .get(name)?;
            Some(Arc::new(
                module.with_env(env, &|name| self.secret(&route.namespace, name)),
            ))
        };
        #[cfg(not(feature = "js"))]
        let own = |_: &String| None;
        let listed = route.modules.iter().zip(modules);
        listed
            .map(|(name, shared)| {
                let runs = shared.points() != dgate_core::hook::HookSet::NONE;
                own(name).filter(|_| runs).unwrap_or_else(|| shared.clone())
            })
            .collect()
    }
}
