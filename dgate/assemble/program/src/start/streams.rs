//! TCP streams defined in code with `Builder::stream`. They are merged into the configuration's
//! resources, so they are stored, reloaded and removed in the same way.

use dgate_model::StartError;
use dgate_model::config::{ListenAddr, Node};
use dgate_model::input::Value;
use serde_json::{Value as Json, json};

/// Forwards connections on a port to an upstream URL.
#[derive(Clone, PartialEq)]
pub(super) struct CustomStream {
    port: u16,
    url: String,
}

impl CustomStream {
    /// Returns `None` for an invalid address, which is reported later when the listeners are
    /// validated.
    pub(super) fn new(address: &str, url: String) -> Option<Self> {
        let port = port(address).ok()?;
        Some(Self { port, url })
    }
}

/// Parses a stream listener's port. It must be fixed, because streams are matched to listeners by
/// port.
pub(super) fn port(address: &str) -> Result<u16, StartError> {
    let invalid = |detail: String| StartError::Io {
        what: format!("stream on {address}"),
        source: std::io::Error::new(std::io::ErrorKind::InvalidInput, detail),
    };
    let parsed = ListenAddr::with_sockets(address).map_err(|error| invalid(error.to_string()))?;
    if parsed.port() == 0 {
        return Err(invalid(
            "a stream needs a fixed TCP port, as in `127.0.0.1:5432`".to_owned(),
        ));
    }
    Ok(parsed.port())
}

/// Adds a service and a stream to the declared resources for each port.
pub(super) fn declare(streams: &[CustomStream], resources: &mut Option<Node>) {
    for (index, stream) in streams.iter().enumerate() {
        // One port can have several addresses.
        if streams[..index].contains(stream) {
            continue;
        }
        let CustomStream { port, url } = stream;
        let name = format!("port-{port}");
        let bundle = resources.get_or_insert_with(|| Node::from_json(&json!({})));
        append(bundle, "services", &json!({"name": name, "urls": [url]}));
        append(
            bundle,
            "streams",
            &json!({"name": name, "ports": [port], "service": name}),
        );
    }
}

fn append(bundle: &mut Node, kind: &str, resource: &Json) {
    let existing = bundle.get(kind).filter(|list| list.value != Value::Null);
    let mut list = existing
        .cloned()
        .unwrap_or_else(|| Node::from_json(&json!([])));
    // A value that is not a list is reported later by bundle validation.
    if let Value::List(items) = &mut list.value {
        items.push(Node::from_json(resource));
    }
    bundle.set(&[kind], list);
}
