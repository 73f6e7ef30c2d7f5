//! The successor's side of `dgate reload --replace`: proves that this process can serve before it
//! asks for the storage, because the old process shuts down at that request.
//!
//! The rehearsal runs the real startup code on a scratch copy of the storage, so the file is judged
//! together with the stored resources. It needs nothing from the old process, which may be of an
//! earlier release. The modules that it compiles are kept for the real startup.

use super::builder::{Builder, StartKind};
use super::listeners::{configured_admin, listeners};
use super::prepare::Prepared;
use super::storage::open_scratch;
use dgate_gateway::Settings;
use dgate_model::StartError;
use dgate_model::config::{ConfigError, Loaded};
use dgate_model::resource::State;
use dgate_server::acceptor::Address;
use dgate_server::{InheritedListeners, Listen};
use tracing::subscriber::NoSubscriber;

const LOG_TARGET: &str = "dgate::start::rehearsal";

/// Checks that every address will be free when the process `predecessor` has closed its listeners.
pub(super) fn try_addresses(
    loaded: &Loaded,
    prepared: &Prepared,
    custom_listeners: &[Listen],
    inherited: &InheritedListeners,
    predecessor: u32,
) -> Result<(), StartError> {
    let config = &loaded.config;
    let certificate = prepared.certificate.clone();
    let mut all = listeners(config, &loaded.base_dir, certificate, &State::default())?;
    all.extend_from_slice(custom_listeners);
    if let Some(admin) = configured_admin(config, &loaded.base_dir, None) {
        all.push(admin.listen()?);
    }
    let cluster = config.cluster.as_ref().map(|cluster| cluster.listen);
    let others = config.admin.status_listen.into_iter().chain(cluster);
    all.extend(others.map(|address| Listen {
        address: Address::Tcp(address.get()),
        tls: None,
        is_for_streams: false,
    }));
    dgate_server::try_listeners(&all, inherited, predecessor).map_err(StartError::io("start"))
}

/// Tries the startup of `builder`, and returns the builder for the real one. Blocks the thread.
pub(super) fn rehearse(mut builder: Builder) -> Result<Builder, StartError> {
    tracing::info!(target: LOG_TARGET, "checking the configuration against the stored state");
    let mut trial = builder.clone();
    trial.start_kind = StartKind::Rehearsal;
    // Nothing that the rehearsal would log really happens, such as a new revision.
    let result = tracing::subscriber::with_default(NoSubscriber::new(), || run(&mut trial));
    tracing::callsite::rebuild_interest_cache();
    result?;
    builder.start_kind = StartKind::Takeover;
    #[cfg(feature = "js")]
    {
        builder.rehearsed_engine = trial.rehearsed_engine;
    }
    Ok(builder)
}

fn run(trial: &mut Builder) -> Result<(), StartError> {
    let config = trial.resolve_config();
    let source = trial.source.clone();
    let base_dir = trial.base_dir.clone();
    Settings::read(&config, &base_dir, source.as_deref())?;
    let ledger = match &config.storage {
        Some(storage) => open_scratch(storage, &base_dir)?,
        None => None,
    };
    // With another storage, this process would serve beside the old one, without its resources.
    let Some(ledger) = ledger else {
        let detail =
            "the running process uses another storage: a change of `storage.path` needs a restart";
        return Err(ConfigError::at(source.as_deref(), "/storage", detail).into());
    };
    let control = std::sync::Arc::new(trial.open_control(&config, ledger)?.control);
    if let Some(flags) = &trial.site {
        flags.check()?.apply(&control)?;
    }
    super::out_of_service::check_none_added(&control)?;
    #[cfg(feature = "cluster")]
    if let (Some(cluster), Some(storage)) = (&config.cluster, &config.storage) {
        let folder = base_dir.join(&storage.path);
        let check =
            dgate_cluster::check_start(config.node.id, cluster, &base_dir, &folder, &control);
        let checked = tokio::runtime::Handle::current().block_on(check);
        checked.map_err(StartError::io(format!("cluster on {}", cluster.listen)))?;
    }
    Ok(())
}
