//! `dgate healthcheck`: checks whether a gateway is ready and reports the result as an exit code,
//! for containers and load balancers.

use crate::commands::{Connection, Failure};
use crate::{ConfigFile, print_error};
use clap::ArgMatches;
use clap::parser::ValueSource;
use dgate_api::endpoints::READYZ;
use dgate_api::messages::Ready;
use dgate_model::config::{AdminConfig, ConfigError, Environment, ListenAddr, Preview};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Arguments of `dgate healthcheck`.
#[derive(clap::Args)]
pub struct Healthcheck {
    #[command(flatten)]
    file: ConfigFile,
    /// Timeout in seconds
    #[arg(long, default_value_t = 3, value_name = "SECONDS")]
    timeout: u64,
    #[command(flatten)]
    connection: Connection,
}

impl Healthcheck {
    /// Runs the check. `arguments` is used to determine whether `--admin` was set explicitly.
    pub fn run(self, arguments: Option<&ArgMatches>) -> ExitCode {
        let limit = Duration::from_secs(self.timeout.max(1));
        let has_explicit_url = match arguments.and_then(|all| all.value_source("admin")) {
            Some(ValueSource::CommandLine) => true,
            Some(ValueSource::EnvVariable) => {
                self.file.config.is_none() && !self.connection.admin.is_empty()
            }
            _ => false,
        };
        let configured_urls = match (!has_explicit_url).then(|| self.configured()).transpose() {
            Ok(configured_urls) => configured_urls.unwrap_or_default(),
            Err(message) => {
                let hint = "the check needs a fixed port in admin.status_listen or admin.listen, or --admin URL";
                print_error(&format!("healthcheck: {message}"), Some(hint));
                return ExitCode::FAILURE;
            }
        };
        let probe = |url: Option<&String>, limit| {
            let api = self.connection.open_probe(url.map(String::as_str), limit)?;
            let response = api.call(&READYZ.line_with_path(&[]), None)?;
            Ok::<_, Failure>((url.unwrap_or(&self.connection.admin).clone(), response))
        };
        let began = Instant::now();
        let result = probe(configured_urls.first(), limit).or_else(|failure| {
            match (configured_urls.get(1), limit.checked_sub(began.elapsed())) {
                (Some(other), Some(rest)) => probe(Some(other), rest).map_err(|_| failure),
                _ => Err(failure),
            }
        });
        match result {
            Ok((url, response)) => {
                let text = response.text();
                let is_gateway = serde_json::from_str::<Ready>(&text).is_ok();
                if is_gateway && response.status == http::StatusCode::OK {
                    return ExitCode::SUCCESS;
                }
                let (reason, hint) = if is_gateway {
                    (text, "the gateway's log shows why")
                } else {
                    // Do not print the body, because it comes from an unknown server.
                    (
                        format!("the response is {}", response.status),
                        "is --admin the address of a gateway's Admin API?",
                    )
                };
                let message = format!("{url}: not ready: {}", reason.trim());
                print_error(&message, Some(hint));
                ExitCode::FAILURE
            }
            Err(failure) => failure.report(),
        }
    }

    /// Returns the base URLs at which `dgate serve` would serve `/readyz` with this configuration.
    /// The Admin API is the fallback, because a newly configured status listener opens only after a
    /// restart.
    fn configured(&self) -> Result<Vec<String>, String> {
        let settings = Preview::new(self.file.config.as_deref(), Environment::from_env());
        let status = settings.admin_address("status_listen");
        let status = status.filter(|text| *text != "none");
        let admin = match (settings.admin_address("listen"), &settings.error) {
            (Some(text), _) => text.parse().ok(),
            (None, Some(error @ ConfigError::Read { .. }))
                if status.is_none() && self.file.config.is_some() =>
            {
                return Err(error.to_string());
            }
            (None, _) => AdminConfig::default().listen.get(),
        };
        let has_tls = settings.get("/admin/tls").is_some();
        let admin_url = url(admin, if has_tls { "https" } else { "http" });
        let missing = |field| format!("`admin.{field}` has no address with a port");
        let Some(status) = status else {
            return Ok(vec![admin_url.ok_or_else(|| missing("listen"))?]);
        };
        let status_url =
            url(status.parse().ok(), "http").ok_or_else(|| missing("status_listen"))?;
        Ok([status_url].into_iter().chain(admin_url).collect())
    }
}

fn url(address: Option<ListenAddr>, scheme: &str) -> Option<String> {
    let mut address = address.map(ListenAddr::get).filter(|at| at.port() != 0)?;
    if address.ip().is_unspecified() {
        address.set_ip(loopback(address.is_ipv6()));
    }
    Some(format!("{scheme}://{address}"))
}

/// Returns a usable loopback address. Many containers can listen on `[::]` but have no `::1`.
fn loopback(is_ipv6: bool) -> IpAddr {
    if is_ipv6 && UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
        Ipv6Addr::LOCALHOST.into()
    } else {
        Ipv4Addr::LOCALHOST.into()
    }
}
