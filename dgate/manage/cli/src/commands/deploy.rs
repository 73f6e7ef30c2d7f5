//! `dgate deploy`: applies a Cloudflare Worker project as one change or as a rollout.

use super::bundle::{GatewayLookup, MergedBundle};
use super::failure::Failure;
use super::output::note;
use super::pages::pages;
use super::wait::Wait;
use super::{Client, WriteOptions, apply, rollout};
use crate::wrangler::{
    Deployment, Pattern, ProtectedRoutes, Protection, SecretFiles, Target, Worker,
};
use crate::{Program, bundler};
use clap::ValueHint;
use dgate_api::endpoints::LIST_ACCESS;
use dgate_api::messages::{AccessItem, AccessQuery, ApplyQuery, Deletion, RolloutApplyQuery};
use dgate_model::config::{Duration, Problem};
use dgate_model::resource::Key;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

const OPERATION: &str = "deploy";

/// Arguments of `dgate deploy`.
#[derive(clap::Args)]
#[command(mut_arg("namespace", |option| option.help("Namespace of the Worker (default: `default`)").help_heading(None::<&str>)))]
pub struct Deploy {
    /// Folder with the wrangler file
    #[arg(value_name = "DIR", default_value = ".", value_hint = ValueHint::DirPath)]
    dir: PathBuf,
    /// Environment to use from the wrangler file
    #[arg(short, long, value_name = "NAME")]
    env: Option<String>,
    /// Host or pattern, such as `example.com/api/*`, that overrides the file's `routes`; can be
    /// repeated
    #[arg(long = "route", value_name = "PATTERN")]
    routes: Vec<Pattern>,
    /// File with secrets for `env`, as NAME=VALUE lines or a JSON object
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    secrets_file: Option<PathBuf>,
    /// Wait up to this long, such as 60s, for the gateway to start and for all cluster nodes to
    /// apply the change
    #[arg(long, value_name = "DURATION")]
    wait: Option<Duration>,
    /// Roll out the module, its routes and its secrets gradually; apply collections immediately
    #[arg(long, conflicts_with = "dry_run")]
    rollout: bool,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    settings: rollout::Settings,
    #[command(flatten)]
    client: Client,
}

fn invalid(problems: Vec<Problem>) -> Failure {
    Failure::invalid(OPERATION, bundler::lines(&problems))
}

impl Deploy {
    pub(super) fn run(&self, program: &Program) -> Result<ExitCode, Failure> {
        if !self.rollout
            && let Some(option) = self.settings.first_option_except_namespace()
        {
            return Err(Failure::usage(
                OPERATION,
                format!("{option} needs --rollout"),
                "nothing was changed",
            ));
        }
        let worker = Worker::read(&self.dir, self.env.as_deref()).map_err(invalid)?;
        match self.deploy(program, &worker, true) {
            Err(failure) if failure.has_older_node => {
                note("a cluster node runs an older release: trying again without `position`");
                self.deploy(program, &worker, false)
            }
            result => result,
        }
    }

    fn deploy(
        &self,
        program: &Program,
        worker: &Worker,
        may_write_position: bool,
    ) -> Result<ExitCode, Failure> {
        let client = &self.client;
        let wait = self
            .wait
            .map(|limit| Wait::for_gateway(&client.connection, limit))
            .transpose()?;
        let gateway = GatewayLookup::new(program, &client.connection, OPERATION);
        // Release 4 rejects an entry's `position`. A gateway that cannot be reached is reported
        // later, after the project's own errors.
        let major_version = client.connection.open()?.major_version().ok().flatten();
        let supports_position = may_write_position && major_version != Some(4);
        let deployment = self.deployment(worker, &gateway, supports_position)?;
        self.show(worker, &deployment);
        let mut merged = MergedBundle::for_worker(
            &gateway,
            &self.dir,
            deployment.bundle,
            worker.main.as_deref(),
        )?;
        self.check_secrets_stay_private(worker, &merged)?;
        if !deployment.removed_routes.is_empty() {
            let deletions = deployment.removed_routes.iter();
            let deletions = deletions.map(|key| json!({"kind": "route", "key": key}));
            merged.json[Deletion::FIELD] = deletions.collect();
        }
        let WriteOptions { dry_run, message } = &self.options;
        if self.rollout {
            return rollout::roll_out(
                client,
                &merged,
                &self.settings,
                message.as_deref(),
                &RolloutApplyQuery::default(),
                wait,
            );
        }
        let query = ApplyQuery {
            dry_run: *dry_run,
            message: message.clone(),
            ..ApplyQuery::default()
        };
        apply::send_and_report(client, OPERATION, merged, &query, wait)
    }

    fn deployment(
        &self,
        worker: &Worker,
        gateway: &GatewayLookup<'_>,
        supports_position: bool,
    ) -> Result<Deployment, Failure> {
        let secrets = self
            .secrets_file
            .as_deref()
            .map(SecretFiles::for_deploy)
            .transpose()
            .map_err(invalid)?;
        let secrets = secrets.unwrap_or_default();
        for warning in &secrets.warnings {
            note(&format!("warning: {warning}"));
        }
        let patterns = if self.routes.is_empty() {
            worker.patterns().map_err(invalid)?
        } else {
            self.routes.clone()
        };
        let namespace = self.settings.namespace.as_deref().unwrap_or("default");
        let routes = gateway.stored_routes(namespace)?;
        let protected_routes = if worker.has_several_routes(&routes) {
            self.protected_routes(namespace)?
        } else {
            ProtectedRoutes::new()
        };
        let target = Target {
            namespace,
            patterns,
            routes,
            protected_routes,
            supports_position,
            stored: &|kind, name| gateway.stored(&Key::new(kind, namespace, name)),
        };
        Deployment::new(worker, secrets.variables, &target)
    }

    /// Asks the access audit for the routes that authenticate clients or have an IP allowlist, for all
    /// or some of their requests.
    fn protected_routes(&self, namespace: &str) -> Result<ProtectedRoutes, Failure> {
        let api = self.client.connection.open()?;
        let line = LIST_ACCESS.line_with_query(&AccessQuery {
            namespace: Some(namespace.to_owned()),
            ..AccessQuery::default()
        });
        let mut routes = ProtectedRoutes::new();
        for item in pages::<AccessItem>(&api, &line, None, OPERATION)? {
            let has_condition = item.checks.iter().any(|check| check.condition.is_some());
            let protection = match item.access.as_str() {
                "login" | "address" => Protection::AllRequests,
                _ if item.custom_check || has_condition => Protection::SomeRequests,
                _ => continue,
            };
            if item.kind == "route"
                && let Some((_, name)) = item.key.split_once('/')
            {
                routes.insert(name.to_owned(), protection);
            }
        }
        Ok(routes)
    }

    fn check_secrets_stay_private(
        &self,
        worker: &Worker,
        merged: &MergedBundle,
    ) -> Result<(), Failure> {
        let path = self
            .secrets_file
            .as_deref()
            .and_then(|file| worker.asset_path_of(file));
        let assets = &merged.json["modules"][0]["assets"]["files"];
        match path {
            Some(path) if assets.get(&path).is_some() => {
                let cause =
                    format!("the secrets file is among the assets, and would be public at {path}");
                Err(Failure::new(
                    OPERATION,
                    cause,
                    "move it, or list it in `.assetsignore`; nothing was changed",
                ))
            }
            _ => Ok(()),
        }
    }

    fn show(&self, worker: &Worker, deployment: &Deployment) {
        for warning in &worker.warnings {
            note(&format!("warning: {warning}"));
        }
        let only_local = deployment.only_local_variables(&self.dir, self.env.as_deref());
        if !only_local.is_empty() {
            let names = only_local.join(", ");
            note(&format!(
                "warning: the Worker has {names} only in `dgate dev`: add them with --secrets-file"
            ));
        }
        deployment.summary.iter().for_each(|line| note(line));
    }
}
