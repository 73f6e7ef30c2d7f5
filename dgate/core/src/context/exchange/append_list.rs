//! A list that grows through a shared reference, so that an exchange can lend out its items without
//! a lock guard.

use std::sync::OnceLock;

/// An append-only linked list for a few items. The first item needs no allocation.
pub(super) struct AppendList<T>(OnceLock<Node<T>>);

struct Node<T> {
    item: T,
    rest: OnceLock<Box<AppendList<T>>>,
}

impl<T> Default for AppendList<T> {
    fn default() -> Self {
        Self(OnceLock::new())
    }
}

impl<T> AppendList<T> {
    pub(super) fn push(&self, item: T) {
        let node = Node {
            item,
            rest: OnceLock::new(),
        };
        if let Err(node) = self.0.set(node)
            && let Some(first) = self.0.get()
        {
            first.rest.get_or_init(Box::default).push(node.item);
        }
    }

    #[inline]
    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        std::iter::successors(self.0.get(), |node| node.rest.get()?.0.get()).map(|node| &node.item)
    }
}
