//! The checks of a node's startup that can run while another process is still this node.

use super::machine::StateMachine;
use super::peers::Peers;
use super::timeouts::Timeouts;
use super::tls::PeerCredentials;
use super::types::Member;
use super::{address, retention, start};
use dgate_control::Control;
use dgate_model::config::ClusterConfig;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tokio::runtime::Handle;

/// Checks the settings, and the files that they name relative to `base`.
pub fn check_settings(config: &ClusterConfig, base: &Path) -> io::Result<()> {
    PeerCredentials::read(config, base)?;
    retention::settings(config, retention::ENTRIES_TO_KEEP).map(drop)
}

/// Checks that a node could start on the ledger of `control`, which must be a scratch copy. The
/// arguments are those of [`Running::start`](super::Running::start).
pub async fn check_start(
    id: u64,
    config: &ClusterConfig,
    base: &Path,
    storage: &Path,
    control: &Arc<Control>,
) -> io::Result<()> {
    let ledger = control.ledger();
    let machine = StateMachine::load(control.clone(), storage)?;
    let id = config.expect.is_none().then_some(id);
    let (id, storage_id) = start::claim_storage(id, ledger, machine.has_state())?;
    let address = address::advertised(config).await?;
    let applied_state = machine.current_applied_state();
    if !applied_state.cluster.is_empty() {
        // The running node may have applied more entries since the ledger was opened.
        let is_changed = ledger.last_applied() > applied_state.changesets;
        return start::reject_outside_changes(&applied_state, is_changed);
    }
    let me = Member {
        address,
        storage_id,
        never_votes: !config.voter,
        ..Member::default()
    };
    let peers = Peers::new(
        PeerCredentials::read(config, base)?,
        id,
        me,
        machine.clone(),
        Handle::current(),
        Timeouts::from_config(config),
    );
    let checked = start::check(id, config, ledger, &machine, &peers).await;
    checked.map(drop)
}
