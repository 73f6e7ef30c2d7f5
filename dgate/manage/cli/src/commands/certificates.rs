//! `dgate certificate`: lists, prints and renews a gateway's TLS certificates.

use super::Client;
use super::failure::Failure;
use super::output::{note, sanitize, sanitize_lines};
use super::table::{listing, optional, optional_time, time};
use dgate_api::endpoints::{GET_CERTIFICATE, GET_LOCAL_ROOT, LIST_CERTIFICATES, RENEW_CERTIFICATE};
use dgate_api::messages::{CertificateStatus, Certificates, LocalRoot};

const HINT: &str = "`dgate certificate list` shows all names";

#[derive(clap::Subcommand)]
pub enum Certificate {
    /// List certificates, including errors from failed orders
    List(Client),
    /// Print a certificate chain as PEM, without the private key
    Show(CertificateArg),
    /// Order an automatic certificate now, for example after its DNS record was corrected
    Renew(CertificateArg),
    /// Print the root CA certificate for local names such as localhost, as PEM
    Root(Client),
}

/// A certificate, by its name.
#[derive(clap::Args)]
pub struct CertificateArg {
    /// Host name, such as app.example.com or '*.example.com'
    name: String,
    #[command(flatten)]
    client: Client,
}

impl Certificate {
    pub(super) fn run(&self) -> Result<(), Failure> {
        match self {
            Self::List(client) => list(client),
            Self::Show(CertificateArg { name, client }) => show(client, name),
            Self::Renew(CertificateArg { name, client }) => renew(client, name),
            Self::Root(client) => root(client),
        }
    }
}

fn list(client: &Client) -> Result<(), Failure> {
    let api = client.connection.open()?;
    let response = api.call(&LIST_CERTIFICATES.line_with_path(&[]), None)?;
    let hint = "`dgate healthcheck` checks the gateway";
    let list = response.read::<Certificates>("certificate list", hint)?;
    if list.items.is_empty() && client.output.is_human_readable() {
        note("no certificates: `proxy.tls.acme` orders them for the names of domains and routes");
    }
    Ok(client.output.show(&list.json, |_| table(&list.items))?)
}

fn show(client: &Client, name: &str) -> Result<(), Failure> {
    let api = client.connection.open()?;
    let response = api.call(&GET_CERTIFICATE.line_with_path(&[name]), None)?;
    let certificate = response.read::<CertificateStatus>("certificate show", HINT)?;
    if certificate.pem.is_none() && client.output.is_human_readable() {
        let cause = format!("`{name}` has no certificate yet");
        let hint = "`dgate certificate list` shows the cause";
        return Err(Failure::new("certificate show", cause, hint));
    }
    let pem = sanitize_lines(certificate.pem.as_deref().unwrap_or_default());
    Ok(client.output.show(&certificate.json, |_| pem)?)
}

fn root(client: &Client) -> Result<(), Failure> {
    let api = client.connection.open()?;
    let response = api.call(&GET_LOCAL_ROOT.line_with_path(&[]), None)?;
    let root = response.read::<LocalRoot>("certificate root", HINT)?;
    let pem = sanitize_lines(&root.pem);
    Ok(client.output.show(&root.json, |_| pem)?)
}

fn renew(client: &Client, name: &str) -> Result<(), Failure> {
    let api = client.connection.open()?;
    let response = api.call(&RENEW_CERTIFICATE.line_with_path(&[name]), None)?;
    let certificate = response.read::<CertificateStatus>("certificate renew", HINT)?;
    let name = sanitize(&certificate.name);
    let text =
        format!("ordering a certificate for {name}: `dgate certificate list` shows the result\n");
    Ok(client.output.show_change(&certificate.json, |_| text)?)
}

/// Formats the certificate list. Errors are printed below the table, where they are not truncated.
fn table(certificates: &[CertificateStatus]) -> String {
    let head = ["name", "source", "expires", "renewal", "next try", "issuer"];
    let mut text = listing(&head, certificates, cells);
    for certificate in certificates {
        if let Some(error) = &certificate.error {
            text += &sanitize(&format!("{}: {error}", certificate.name));
            text.push('\n');
        }
    }
    text
}

fn cells(certificate: &CertificateStatus) -> Vec<String> {
    let expires = match &certificate.not_after {
        Some(not_after) => time(not_after),
        None if certificate.error.is_some() => "failed".to_owned(),
        None => "ordering".to_owned(),
    };
    vec![
        certificate.name.clone(),
        certificate.source.as_str().to_owned(),
        expires,
        optional_time(certificate.renew_at.as_deref()),
        optional_time(certificate.next_try.as_deref()),
        optional(certificate.issuer.as_ref()),
    ]
}
