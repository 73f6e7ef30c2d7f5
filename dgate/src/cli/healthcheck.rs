//! `dgate healthcheck`: for containers and load balancers.

use super::client::Connection;
use super::{ConfigFile, complain};
use crate::admin::endpoints::READYZ;
use crate::config::{AdminConfig, Environment, ListenAddr, Preview};
use clap::ArgMatches;
use clap::parser::ValueSource;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `dgate healthcheck`.
#[derive(clap::Args)]
pub(super) struct Healthcheck {
    #[command(flatten)]
    file: ConfigFile,
    /// Timeout in seconds
    #[arg(long, default_value_t = 3, value_name = "SECONDS")]
    timeout: u64,
    #[command(flatten)]
    connection: Connection,
}

impl Healthcheck {
    /// `arguments` are those of this command. They tell where `--admin` comes from.
    pub(super) fn run(self, arguments: Option<&ArgMatches>) -> ExitCode {
        let limit = Duration::from_secs(self.timeout.max(1));
        let is_given = match arguments.and_then(|all| all.value_source("admin")) {
            Some(ValueSource::CommandLine) => true,
            Some(ValueSource::EnvVariable) => {
                self.file.config.is_none() && !self.connection.admin.is_empty()
            }
            _ => false,
        };
        let own = match (!is_given).then(|| self.configured()).transpose() {
            Ok(own) => own,
            Err(what) => {
                let hint = "the check needs a fixed port in admin.status_listen or admin.listen, or --admin URL";
                complain(&format!("healthcheck: {what}"), Some(hint));
                return ExitCode::FAILURE;
            }
        };
        let api = self.connection.open_probe(own.as_deref(), limit);
        match api.and_then(|api| api.call(&READYZ.at(&[]), None)) {
            Ok(answer) => {
                let text = answer.text();
                let known = serde_json::from_str::<serde_json::Value>(&text);
                let known = known.is_ok_and(|json| json["checks"].is_object());
                if known && answer.status == http::StatusCode::OK {
                    return ExitCode::SUCCESS;
                }
                let (why, hint) = match known {
                    true => (text, "the gateway's log shows why"),
                    // Another server may have any text here.
                    false => (
                        format!("the response is {}", answer.status),
                        "is --admin the address of a gateway's Admin API?",
                    ),
                };
                let url = own.as_ref().unwrap_or(&self.connection.admin);
                let what = format!("{url}: not ready: {}", why.trim());
                complain(&what, Some(hint));
                ExitCode::FAILURE
            }
            Err(failure) => failure.report(),
        }
    }

    /// The URL at which `dgate serve` answers `/readyz` with the same file and variables.
    fn configured(&self) -> Result<String, String> {
        let settings = Preview::new(self.file.config.as_deref(), Environment::of_process());
        let status = settings.get("/admin/status_listen");
        let status = status.filter(|node| node.as_str() != Some("none"));
        let (field, node, has_tls) = match status {
            Some(_) => ("admin.status_listen", status, false),
            None => {
                let has_tls = settings.get("/admin/tls").is_some();
                ("admin.listen", settings.get("/admin/listen"), has_tls)
            }
        };
        let address = match (node, &settings.error) {
            (Some(node), _) => node.as_str().and_then(|text| text.parse().ok()),
            (None, Some(error)) if self.file.config.is_some() => return Err(error.to_string()),
            // The gateway may still run with an earlier version of the file.
            (None, _) => AdminConfig::default().listen.get(),
        };
        let address = address.map(ListenAddr::get).filter(|at| at.port() != 0);
        let mut address = address.ok_or_else(|| format!("`{field}` has no address with a port"))?;
        if address.ip().is_unspecified() {
            address.set_ip(loopback(address.is_ipv6()));
        }
        let scheme = if has_tls { "https" } else { "http" };
        Ok(format!("{scheme}://{address}"))
    }
}

/// Many containers can listen on `[::]` but have no `::1`.
fn loopback(is_ipv6: bool) -> IpAddr {
    match is_ipv6 && UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        true => Ipv6Addr::LOCALHOST.into(),
        false => Ipv4Addr::LOCALHOST.into(),
    }
}
