//! The flags and entry point of `dgate-controller docker`, which routes to containers based on
//! their labels.

mod application;
mod container;
mod controller;
mod declaration;
mod engine;
mod labels;
#[cfg(test)]
mod tests;
mod traefik;
mod translate;

use crate::apply::{Admin, Applier};
use crate::options::Options;
use crate::probes::Probes;
use crate::process::{hostname, print, stop_signal};
use application::Settings;
use controller::{Controller, follow_events};
use engine::Engine;
use std::path::PathBuf;
use tokio::sync::Notify;
use traefik::{EntryPoints, Files, TraefikSetup};

/// The owner name recorded on this controller's gateway resources.
const OWNER: &str = "docker";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Docker Engine API address: a path, unix://PATH, or tcp://HOST:PORT without TLS
    #[arg(
        long,
        env = "DOCKER_HOST",
        default_value = "/var/run/docker.sock",
        value_name = "SOCKET",
        hide_env_values = true
    )]
    socket: String,
    /// Network that the gateway uses to reach containers attached to several networks
    #[arg(long, value_name = "NAME")]
    network: Option<String>,
    /// Also read Traefik labels on containers with traefik.enable=true
    #[arg(long)]
    traefik: bool,
    /// Traefik's dynamic configuration, for middlewares such as NAME@file: a file or a folder. Can
    /// be repeated
    #[arg(long, value_name = "PATH", requires = "traefik")]
    traefik_file: Vec<PathBuf>,
    /// A folder, or one file, from which basicauth may read its usersfile. Can be repeated
    #[arg(long, value_name = "PATH", requires = "traefik")]
    traefik_users: Vec<PathBuf>,
    /// Map a Traefik entry point to a gateway listener port. Can be repeated
    #[arg(long, value_name = "NAME=PORT", requires = "traefik", value_parser = parse_entry_point)]
    traefik_entrypoint: Vec<(String, u16)>,
    /// Redirect HTTP requests on the web entry point to HTTPS, like Traefik's http.redirections
    #[arg(long, requires = "traefik")]
    traefik_redirect_to_https: bool,
    #[command(flatten)]
    pub(crate) options: Options,
}

fn parse_entry_point(text: &str) -> Result<(String, u16), &'static str> {
    const INVALID: &str = "expected a name and a port, such as `internal=8081`";
    let (name, port) = text.split_once('=').ok_or(INVALID)?;
    Ok((
        name.to_ascii_lowercase(),
        port.parse().map_err(|_| INVALID)?,
    ))
}

pub(crate) async fn run(arguments: Arguments) -> Result<(), String> {
    let options = arguments.options;
    let engine = Engine::new(arguments.socket)?;
    let settings = Settings {
        network: arguments.network,
        reads_traefik: arguments.traefik,
        has_automatic_certificates: false,
        hostname: hostname(),
    };
    let traefik = TraefikSetup {
        entry_points: EntryPoints::new(
            arguments.traefik_entrypoint,
            arguments.traefik_redirect_to_https,
        ),
        files: Files::new(arguments.traefik_file, arguments.traefik_users),
    };
    let applier = Applier::new(Admin::new(&options.connection, OWNER)?);
    let mut controller = Controller::new(&engine, applier, settings, traefik);
    if options.print {
        controller.read_containers().await?;
        if controller.fetch_gateway_settings().await.is_err() {
            tracing::info!(
                "the gateway is unreachable, so listener ports and domains for automatic certificates are omitted"
            );
        }
        print(&controller.applier.to_yaml())?;
        controller.log_problems();
        return Ok(());
    }
    if options.once {
        controller.read_containers().await?;
        controller
            .apply()
            .await
            .map_err(|error| error.to_string())?;
        controller.report_once().await;
        return Ok(());
    }
    let probes = Probes::start(options.health).await?;
    let admin = controller.applier.admin.clone();
    let changed = Notify::new();
    tokio::select! {
        () = controller.run(&changed, &probes.health) => Ok(()),
        () = probes.health.run_reporter(&admin) => Ok(()),
        () = follow_events(&engine, &changed) => Ok(()),
        result = stop_signal() => result,
    }
}
