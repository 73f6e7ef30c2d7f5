//! Warns about streams that no listener on this node serves. Such streams are valid, because other
//! nodes may have a matching listener.

use super::{Control, log};
use dgate_ledger::PlannedChange;
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, Spec, State, Stream};
use std::collections::BTreeSet;

/// The ports on which this node can serve streams. Port 0 is assigned dynamically, so it matches
/// any port.
pub struct StreamPorts {
    /// The ports of `proxy.streams.listen` and of streams defined in code.
    pub plain: BTreeSet<u16>,
    /// The ports of `proxy.tls.listen`.
    pub tls: BTreeSet<u16>,
}

impl StreamPorts {
    /// Returns a warning message if a listener that the stream needs is missing.
    fn missing_for(&self, stream: &Stream) -> Option<String> {
        if stream.hosts.is_empty()
            && let Some(port) = stream.ports.iter().find(|port| self.tls.contains(port))
        {
            return Some(format!(
                "port {port} has HTTPS, where streams are selected only by server name (SNI): add `hosts`, or use a port of \
                 `proxy.streams.listen`"
            ));
        }
        let (listening_ports, settings) = if stream.hosts.is_empty() {
            (self.plain.clone(), "`proxy.streams.listen`")
        } else {
            let settings = "`proxy.streams.listen` or `proxy.tls.listen`";
            (&self.plain | &self.tls, settings)
        };
        if listening_ports.contains(&0) {
            return None;
        }
        if listening_ports.is_empty() {
            return Some(format!(
                "this node has no listener for the stream: add an address to {settings}, and restart"
            ));
        }
        let missing: Vec<_> = stream
            .ports
            .iter()
            .filter(|port| !listening_ports.contains(port))
            .collect();
        if missing.is_empty() {
            return None;
        }
        Some(format!(
            "this node has no listener for the stream on port {}, only on {}: correct `ports`, or add an address to \
             {settings} and restart",
            list(missing),
            list(&listening_ports)
        ))
    }
}

fn list<'a>(ports: impl IntoIterator<Item = &'a u16>) -> String {
    let texts: Vec<_> = ports.into_iter().map(u16::to_string).collect();
    texts.join(", ")
}

impl Control {
    /// Sets the listener ports, and logs unreachable streams. Later calls are ignored, because
    /// listeners change only on restart.
    pub fn set_stream_ports(&self, ports: StreamPorts) {
        if self.stream_ports.set(ports).is_ok() {
            log::possible_errors(&self.stream_port_warnings());
        }
    }

    /// One warning for each stream that lacks a listener.
    pub fn stream_port_warnings(&self) -> Vec<Warning> {
        let state = self.state();
        let streams = state.of_kind(Kind::Stream);
        streams
            .filter_map(|(key, _)| self.stream_port_warning(&state, key))
            .collect()
    }

    /// Adds the warnings about the streams in the input of a change.
    pub(super) fn warn_of_stream_ports(&self, planned: &mut PlannedChange) {
        let Some(next) = planned.configuration() else {
            return;
        };
        let streams = planned
            .input_pointers
            .keys()
            .filter(|key| key.kind == Kind::Stream);
        let warnings: Vec<_> = streams
            .filter_map(|key| self.stream_port_warning(next, key))
            .collect();
        planned.warnings.extend(warnings);
    }

    fn stream_port_warning(&self, state: &State, key: &Key) -> Option<Warning> {
        let Spec::Stream(stream) = &state.get(key)?.spec else {
            return None;
        };
        let detail = self.stream_ports.get()?.missing_for(stream)?;
        let key = key.clone();
        Some(Warning { key, detail })
    }
}
