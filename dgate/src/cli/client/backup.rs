//! Backups with sensitive fields: `dgate export --with-secrets` creates them, and `apply` and `diff` read them. The
//! gateway encrypts them, so sensitive data is never sent or stored in clear text. `apply` decrypts them here.

use std::fs::{self, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::ValueHint;
use http::Method;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::bundle::name;
use super::failure::Failure;
use super::http::Api;
use super::output::print;
use crate::config::Diagnostic;
use crate::store::seal::open_with_passphrase;

const VARIABLE: &str = "DGATE_BACKUP_PASSPHRASE";

const HINT: &str = "set it with DGATE_BACKUP_PASSPHRASE or --passphrase-file FILE";

/// What a backup is sealed with.
#[derive(Default, clap::Args)]
pub(super) struct Passphrase {
    /// Read the passphrase of the backup from the first line of this file, instead of $DGATE_BACKUP_PASSPHRASE or the
    /// terminal
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    passphrase_file: Option<PathBuf>,
}

impl Passphrase {
    /// The passphrase of an existing backup.
    fn known(&self, what: &str) -> Result<Zeroizing<String>, Failure> {
        self.given(what)?
            .map_or_else(|| ask(what, "Passphrase of the backup: "), Ok)
    }

    /// The passphrase for a new backup. It has to be entered twice, because a typing error would make the backup
    /// useless.
    fn fresh(&self, what: &str) -> Result<Zeroizing<String>, Failure> {
        if let Some(given) = self.given(what)? {
            return Ok(given);
        }
        let first = ask(what, "Passphrase for the backup: ")?;
        if first != ask(what, "Repeat the passphrase: ")? {
            return Err(Failure::usage(what, "the two passphrases differ", HINT));
        }
        Ok(first)
    }

    fn given(&self, what: &str) -> Result<Option<Zeroizing<String>>, Failure> {
        let text = match &self.passphrase_file {
            Some(path) => {
                let text = fs::read_to_string(path).map(Zeroizing::new);
                let failed = |e| Failure::new(what, format_args!("{}: {e}", path.display()), HINT);
                let text = text.map_err(failed)?;
                Zeroizing::new(text.lines().next().unwrap_or_default().to_owned())
            }
            None => match std::env::var(VARIABLE) {
                Ok(text) if !text.is_empty() => Zeroizing::new(text),
                _ => return Ok(None),
            },
        };
        match text.is_empty() {
            true => Err(Failure::usage(what, "the passphrase is empty", HINT)),
            false => Ok(Some(text)),
        }
    }
}

/// Asks on the terminal, even if stdin and stdout are redirected. The input is not shown.
fn ask(what: &str, prompt: &str) -> Result<Zeroizing<String>, Failure> {
    let text = rpassword::prompt_password(prompt).map(Zeroizing::new);
    let text = text.map_err(|_| {
        let cause = "cannot ask for the passphrase without a terminal";
        Failure::usage(what, cause, HINT)
    })?;
    match text.is_empty() {
        true => Err(Failure::usage(what, "the passphrase is empty", HINT)),
        false => Ok(text),
    }
}

/// Lets the gateway create an encrypted backup, and writes it to a file. `-` is stdout.
pub(super) fn save(
    api: &Api,
    path: &Path,
    passphrase: &Passphrase,
    quiet: bool,
) -> Result<(), Failure> {
    let what = "export --with-secrets";
    let to_stdout = path == Path::new("-");
    if to_stdout && io::stdout().is_terminal() {
        let cause = "a backup cannot be printed to a terminal";
        return Err(Failure::usage(what, cause, "name a file, or pipe it"));
    }
    let passphrase = passphrase.fresh(what)?;
    let body = json!({ "passphrase": &*passphrase });
    let answer = api.call(Method::POST, "/api/v1/backup", Some(&body))?;
    let sealed = answer.text_or_fail(what, "no backup was made", Diagnostic::to_string)?;
    if to_stdout {
        return Ok(print(&sealed)?);
    }
    let hint = "the backup was not written: check the free space and the permissions";
    write(path, sealed.as_bytes())
        .map_err(|e| Failure::new(what, format_args!("{}: {e}", path.display()), hint))?;
    if !quiet {
        print(&format!(
            "encrypted backup in {}, {} bytes: keep the passphrase in another place, the backup cannot be read without it\n",
            path.display(),
            sealed.len()
        ))?;
    }
    Ok(())
}

/// Replaces a file only after the new one is on disk, so that a failed backup does not destroy the last one.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // Pipes and devices are written directly.
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return OpenOptions::new().write(true).open(path)?.write_all(bytes);
    }
    let mut beside = path.file_name().unwrap_or_default().to_owned();
    beside.push(".part");
    let beside = path.with_file_name(beside);
    match fs::remove_file(&beside) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&beside)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    let renamed = written.and_then(|()| fs::rename(&beside, path));
    if renamed.is_err() {
        let _ = fs::remove_file(&beside);
    }
    renamed
}

/// Decrypts a backup and returns its bundle.
pub(super) fn open(
    path: &Path,
    sealed: &[u8],
    passphrase: &Passphrase,
    what: &str,
) -> Result<Value, Failure> {
    let what = format!("{what}: {}", name(path));
    let known = passphrase.known(&what)?;
    // Invalid UTF-8 means that the backup is damaged. Decryption then fails.
    let sealed = String::from_utf8_lossy(sealed);
    let opened = open_with_passphrase(known.as_bytes(), &sealed).map_err(|e| {
        let hint = "use the passphrase of the `dgate export --with-secrets` command";
        Failure::new(&what, e, hint)
    })?;
    serde_json::from_slice(&opened).map_err(|_| {
        let hint = "was it made by a later release of dgate?";
        Failure::new(&what, "the backup contains no valid bundle", hint)
    })
}
