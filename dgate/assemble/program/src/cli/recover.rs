//! `dgate cluster recover`: turns a stopped node into a single-node cluster, after warning about
//! possible data loss.

use crate::cli::report_start_error;
use crate::start::open_storage;
use dgate_cli::commands::Recover;
use dgate_cli::commands::{Failure, print};
use dgate_cluster::{MemberCondition, Recovery};
use dgate_model::config::{self, Environment};
use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// How long to wait for the storage lock. This only needs to cover a gateway that is already
/// stopping.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

const UNCHANGED: &str = "nothing was changed";

fn failure(cause: impl std::fmt::Display, hint: &str) -> Failure {
    Failure::new("cluster recover", cause, hint)
}

pub(super) fn run(arguments: &Recover) -> Result<ExitCode, Failure> {
    let environment = Environment::from_env();
    let loaded = match config::load(
        arguments.file.config.as_deref(),
        &environment,
        Path::new(""),
    ) {
        Ok(loaded) => loaded,
        Err(error) => return Ok(report_start_error(&error.into())),
    };
    let select_config_hint = "use -c FILE to select the configuration of the surviving node";
    let no_cluster = || failure("this configuration has no `cluster`", select_config_hint);
    let cluster = loaded.config.cluster.ok_or_else(no_cluster)?;
    let mut storage = loaded.config.storage.ok_or_else(no_cluster)?;
    let base = &loaded.base_dir;
    let folder = base.join(&storage.path);
    // Opening the storage would create it.
    if !folder
        .read_dir()
        .is_ok_and(|mut files| files.next().is_some())
    {
        return Err(failure(
            format_args!("{} has no storage", folder.display()),
            select_config_hint,
        ));
    }
    storage.lock_timeout = LOCK_TIMEOUT.into();
    let ledger = open_storage(Some(&storage), base);
    let ledger = ledger.map_err(|e| failure(e, "nothing was changed; the node must be stopped"))?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|e| failure(e, UNCHANGED))?;
    let recovery = runtime.block_on(Recovery::prepare(&cluster, base, &folder, ledger.clone()));
    let recovery = recovery.map_err(|e| failure(e, select_config_hint))?;
    check(&recovery)?;
    eprint!("{}", consequences(&recovery));
    if !arguments.yes && !is_confirmed() {
        return Err(failure(
            "not confirmed",
            "nothing was changed; answer `yes`, or use --yes",
        ));
    }
    let id = recovery.id;
    let retry_hint = "fix the error and run the command again";
    runtime
        .block_on(recovery.finish())
        .map_err(|e| failure(e, retry_hint))?;
    ledger.close().map_err(|e| failure(e, retry_hint))?;
    let exit_code = print(&format!("node {id} is now a cluster of one\n"));
    eprintln!("hint: start it, and let the other nodes join with an empty storage.path");
    Ok(exit_code)
}

/// Rejects a recovery that would create a second working cluster.
fn check(recovery: &Recovery) -> Result<(), Failure> {
    if recovery.has_majority {
        return Err(failure(
            "recovery is not needed, because a majority of the cluster's voters has survived",
            "nothing was changed; start this node again, and see `dgate cluster status`",
        ));
    }
    let mut others = recovery.others.iter();
    match others.find(|other| other.condition == MemberCondition::Recovered) {
        None => Ok(()),
        Some(other) => Err(failure(
            format_args!(
                "the cluster was already recovered on node {} at {}",
                other.id, other.address
            ),
            "nothing was changed; start this node with an empty storage.path",
        )),
    }
}

fn consequences(recovery: &Recovery) -> String {
    let Recovery {
        id,
        revision,
        pending,
        others,
        ..
    } = recovery;
    let mut text = format!(
        "Node {id} becomes a cluster of one. It keeps revision {revision}, the history and the documents.\n"
    );
    if *pending > 0 {
        let _ = writeln!(
            text,
            "It also applies the rest of its log (entries: {pending}), which can contain changes that were never confirmed."
        );
    }
    text += "Changes that have not reached this node are lost, even if they were acknowledged.\n";
    if !others.is_empty() {
        text += "These nodes are no longer members, and need an empty storage to join again:\n";
    }
    for other in others {
        let condition = match other.condition {
            MemberCondition::Unreachable => {
                "is unreachable, and its storage may have newer changes"
            }
            MemberCondition::Ahead => "is running and HAS NEWER CHANGES: recover that node instead",
            _ => "is running and has applied no newer changes",
        };
        let _ = writeln!(
            text,
            "  node {} at {}: {condition}",
            other.id, other.address
        );
    }
    text
}

fn is_confirmed() -> bool {
    eprint!("Continue? Type `yes`: ");
    let mut answer = String::new();
    let read = std::io::stdin().read_line(&mut answer);
    if !answer.ends_with('\n') {
        eprintln!();
    }
    read.is_ok() && matches!(&*answer.trim().to_lowercase(), "yes" | "y")
}
