//! The `blocklist` plugin rejects clients by IP address. Operators edit the list through any node's
//! Admin API.
//!
//! Each IP address is stored as a replicated record. The endpoints only write records, and each
//! node updates its in-memory set from the resulting events.

use arc_swap::ArcSwap;
use bytes::Bytes;
use dgate::metrics::Counter;
use dgate::plugin::{RecordEvent, Records, Subscription};
use dgate::{
    BoxError, Error, ErrorKind, Exchange, FieldError, Flow, Guard, Plugin, Request, Setup, plugin,
};
use http::StatusCode;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// Rejects the clients on the list.
pub(crate) struct Blocklist {
    list: Arc<AddressList>,
    rejected: Counter,
}

/// This node's in-memory copy of the records, shared by all instances of the plugin.
struct AddressList {
    addresses: Arc<ArcSwap<BTreeSet<IpAddr>>>,
    records: Records,
    _events: Subscription,
}

#[plugin]
impl Plugin for Blocklist {
    const NAME: &'static str = "blocklist";
    type Config = ();

    fn new((): (), setup: &Setup) -> Result<Self, BoxError> {
        let list = setup.shared(|| AddressList::from_records(setup.records()))?;
        let admin_list = list.clone();
        setup.admin(move |req| admin_list.clone().admin(req));
        let rejected = setup.counter("blocklist_rejected_total", &[]);
        Ok(Self { list, rejected })
    }

    fn guard(&self, ctx: &Exchange, _: &mut Request) -> Flow<Guard> {
        let addresses = self.list.addresses.load();
        if ctx.client_ip().is_none_or(|ip| !addresses.contains(&ip)) {
            return Ok(Guard::Passed);
        }
        if !ctx.is_shadow() {
            self.rejected.add(1);
        }
        Err(Error::new(ErrorKind::Forbidden).into())
    }
}

impl AddressList {
    fn from_records(records: Records) -> Result<Self, BoxError> {
        let addresses = Arc::new(ArcSwap::from_pointee(BTreeSet::new()));
        let copy = addresses.clone();
        let events =
            records.watch(move |event| copy.store(Arc::new(apply_event(event, &copy.load()))))?;
        Ok(Self {
            addresses,
            records,
            _events: events,
        })
    }

    /// Serves `/api/v1/plugin/blocklist/…`.
    async fn admin(
        self: Arc<Self>,
        req: http::Request<Bytes>,
    ) -> Result<(StatusCode, String), BoxError> {
        let path: Vec<_> = req.uri().path().split('/').skip(1).collect();
        match (req.method().as_str(), path.as_slice()) {
            ("GET", ["address"]) => {
                let addresses = self.addresses.load_full();
                let lines = addresses.iter().map(|ip| ip.to_string() + "\n");
                return Ok((StatusCode::OK, lines.collect()));
            }
            ("PUT", ["address", address]) => {
                let id = record_id(address)?;
                let reason = String::from_utf8_lossy(req.body());
                self.records.put(&id, reason, None).await?;
            }
            ("DELETE", ["address", address]) => {
                let id = record_id(address)?;
                self.records.delete(&id).await?;
            }
            _ => return Err(Error::new(ErrorKind::NoRoute).into()),
        }
        Ok((StatusCode::NO_CONTENT, String::new()))
    }
}

/// Returns a copy of the set with `event` applied.
fn apply_event(event: &RecordEvent, before: &BTreeSet<IpAddr>) -> BTreeSet<IpAddr> {
    let address = |id: &str| id.parse::<IpAddr>().ok();
    let mut list = before.clone();
    match event {
        RecordEvent::All(all) => {
            list = all
                .iter()
                .filter_map(|record| address(&record.id))
                .collect()
        }
        RecordEvent::Put(record) => list.extend(address(&record.id)),
        RecordEvent::Deleted(id) => list.retain(|ip| Some(*ip) != address(id)),
        _ => {}
    }
    list
}

/// Canonicalizes an IP address, so that equivalent notations map to the same record.
fn record_id(text: &str) -> Result<String, FieldError> {
    match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical().to_string()),
        Err(_) => Err(FieldError::new(
            "",
            format!("`{text}` is not an IP address"),
        )),
    }
}
