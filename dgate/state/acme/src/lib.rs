//! Automatic certificates (ACME, RFC 8555). All persistent state is stored in the ledger, so one
//! node can order a certificate while every node responds to challenges and serves it.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-control` and the crates below it.
//!
//! - `settings`, `names`: the configuration, and the names that need a certificate
//! - `records`, `stored`, `schedule`: stored state and renewal times
//! - `view`, `interim`: the certificate for each name
//! - `authority`, `registration`, `transport`, `order`, `hook`, `local`: certificate issuance
//! - `dns`, `dns_locks`: the built-in DNS providers, and challenges that share a DNS name
//! - `restore`: detection of outdated certificates in a backup
//! - `demand`, `admission`, `permission`: certificates on demand
//! - `supervisor`, `attempt`: the task that starts orders, and one issuance attempt
//! - `challenges`, `status`: what listeners and the Admin API read
//!
//! Certificates, challenges and failures do not create snapshots or revisions. In a cluster, the
//! leader orders certificates.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

mod admission;
mod attempt;
mod authority;
mod challenges;
mod children;
mod demand;
mod dns;
mod dns_locks;
mod failure;
mod hook;
mod interim;
mod local;
mod names;
mod order;
mod permission;
mod records;
mod registration;
mod restore;
mod schedule;
mod settings;
mod status;
mod stored;
mod supervisor;
mod transport;
mod view;

pub use challenges::{ALPN, PATH};
pub use children::reap_child;
pub use names::is_loopback;
pub use restore::RestoreTarget;
pub use settings::Settings;
pub use status::Status;

use arc_swap::ArcSwap;
use demand::OnDemand;
use dgate_control::Control;
use dgate_core::BoxError;
use parking_lot::Mutex;
use records::Records;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use view::CertificateView;

/// The automatic certificates of a gateway.
pub struct Acme {
    control: Arc<Control>,
    settings: Settings,
    records: Records,
    view: ArcSwap<CertificateView>,
    /// Held while the view is replaced.
    refreshing: Mutex<()>,
    /// Notifies waiting handshakes when the view is replaced.
    refreshed: watch::Sender<()>,
    on_demand: Option<OnDemand>,
}

/// Orders and renews certificates until it is dropped.
pub struct Running {
    pub acme: Arc<Acme>,
    task: JoinHandle<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Acme {
    /// Reads the stored certificates, and starts the supervisor on the current runtime.
    ///
    /// # Errors
    /// The storage cannot be read.
    pub async fn start(control: Arc<Control>, settings: Settings) -> Result<Running, BoxError> {
        let (requests, queue) = mpsc::channel(demand::MAX_WAITING);
        let acme = Arc::new(Self {
            records: Records::open(control.ledger())?,
            on_demand: OnDemand::from_config(&settings.config, requests),
            control,
            settings,
            view: ArcSwap::default(),
            refreshing: Mutex::default(),
            refreshed: watch::Sender::new(()),
        });
        acme.refresh();
        supervisor::make_local_certificates(&acme).await;
        let orders = supervisor::run(acme.clone());
        let admissions = admission::run(acme.clone(), queue);
        let task = tokio::spawn(async {
            tokio::join!(orders, admissions);
        });
        Ok(Running { acme, task })
    }
}
