//! What a stack that an application has built needs from the gateway that serves it. Each pipeline
//! passes its [`Requirements`] on to the layers around it, so the gateway finds them at startup.

use super::awaited::AwaitedLists;
use std::any::Any;
use std::sync::Arc;

/// The requirements of all visible parts of a stack.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Requirements {
    pub(crate) awaited_lists: AwaitedLists,
    pub(crate) plugins: Vec<RequiredPlugin>,
    /// An authentication plugin that the hits of an outer cache would skip.
    pub(crate) behind_cache: Option<&'static str>,
}

/// The plugin of a layer that uses its gateway. Only `plugin/binding.rs` knows the type.
#[derive(Clone)]
pub(crate) struct RequiredPlugin(pub(crate) Arc<dyn Any + Send + Sync>);

impl PartialEq for RequiredPlugin {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Requirements {
    /// Adds the requirements of another stack.
    pub(crate) fn merge(&mut self, other: &Self) {
        self.awaited_lists.merge(&other.awaited_lists);
        self.behind_cache = self.behind_cache.or(other.behind_cache);
        for plugin in &other.plugins {
            if !self.plugins.contains(plugin) {
                self.plugins.push(plugin.clone());
            }
        }
    }
}
