//! Gives a default namespace to the resources of an uploaded bundle, before the bundle is
//! validated.

use dgate_model::config::{Node, Value};
use dgate_model::resource::Kind;

/// Sets the namespace of the resources that have none.
pub(super) fn in_namespace(mut bundle: Node, namespace: &str) -> Node {
    if let Value::Map(lists) = &mut bundle.value {
        for (_, list) in lists
            .iter_mut()
            .filter(|(kind, _)| kind.text != Kind::Namespace.plural())
        {
            let Value::List(items) = &mut list.value else {
                continue;
            };
            for item in items {
                if matches!(item.value, Value::Map(_)) && item.get("namespace").is_none() {
                    item.set(
                        &["namespace"],
                        Node::new(Value::String(namespace.to_owned())),
                    );
                }
            }
        }
    }
    bundle
}
