//! Tracks the upstreams in a stack that cannot serve until service discovery delivers its first
//! list, so that a gateway with such a route does not report that it is ready.
//!
//! A pipeline passes its [`AwaitedLists`] on to the layers around it. Other tower services hide
//! what they wrap, so an application declares their upstreams with `Upstream::required_by`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Records whether an upstream has received its first list of endpoints.
#[derive(Clone, Default)]
pub(crate) struct FirstList(Arc<AtomicBool>);

impl FirstList {
    pub(crate) fn set_received(&self) {
        self.0.store(true, Relaxed);
    }
}

impl PartialEq for FirstList {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// The first endpoint lists that one or more stacks need.
#[derive(Clone, Default, PartialEq)]
pub struct AwaitedLists(Vec<FirstList>);

impl AwaitedLists {
    /// Whether every list has arrived.
    pub fn are_received(&self) -> bool {
        self.0.iter().all(|list| list.0.load(Relaxed))
    }

    pub(crate) fn add(&mut self, list: &FirstList) {
        if !self.0.contains(list) {
            self.0.push(list.clone());
        }
    }

    /// Adds the lists that another stack needs.
    pub fn merge(&mut self, other: &Self) {
        for list in &other.0 {
            self.add(list);
        }
    }
}
