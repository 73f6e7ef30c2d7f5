//! Backups with sensitive fields: `dgate backup` creates them, and `restore`, `apply` and `diff`
//! read them. The gateway encrypts them, so sensitive data is never sent or stored in clear text.
//! `apply` decrypts them here. A large backup uses the [`stream`] format, so it is never held in
//! memory in full.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::ValueHint;
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::Client;
use super::failure::Failure;
use super::http::{Api, option_or_variable};
use super::output::print;
use super::progress::{self, ProgressReader};
use dgate_api::endpoints::BACKUP;
use dgate_api::messages::{self, BackupQuery};
use dgate_model::config::{Diagnostic, text};
use dgate_model::resource::Identity;
use dgate_store::seal::stream::{self, BackupKey, MAX_UNSTREAMED_BYTES};
use dgate_store::seal::{SealError, open_with_passphrase};

const PASSPHRASE_VARIABLE: &str = "DGATE_BACKUP_PASSPHRASE";

const PASSPHRASE_HINT: &str = "set it with DGATE_BACKUP_PASSPHRASE or --passphrase-file FILE";

const WRONG_PASSPHRASE_HINT: &str =
    "use the passphrase with which the backup was made, or another copy if the file is damaged";

/// Arguments of `dgate backup`.
#[derive(clap::Args)]
pub struct Backup {
    /// The file to write; `-` for stdout
    #[arg(value_hint = ValueHint::FilePath)]
    file: PathBuf,
    #[command(flatten)]
    passphrase: Passphrase,
    #[command(flatten)]
    client: Client,
}

impl Backup {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let api = self.client.connection.open()?;
        let output = &self.client.output;
        let quiet = output.quiet || !output.is_human_readable();
        save(&api, "backup", &self.file, &self.passphrase, quiet)
    }
}

/// The passphrase that encrypts a backup.
#[derive(Default, clap::Args)]
pub(super) struct Passphrase {
    /// Read the passphrase of the backup from the first line of this file, instead of
    /// $DGATE_BACKUP_PASSPHRASE or the terminal
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    passphrase_file: Option<PathBuf>,
}

impl Passphrase {
    /// The passphrase of an existing backup.
    fn for_existing_backup(&self, action: &str) -> Result<Zeroizing<String>, Failure> {
        match self.read_file_or_variable(action)? {
            Some(passphrase) => Ok(passphrase),
            None => prompt_for_passphrase(action, "Passphrase of the backup: "),
        }
    }

    /// Opens a backup with the `entered` passphrase. On failure, retries with the passphrase file's
    /// raw first line, because older releases did not normalize its encoding.
    fn open<T, E>(&self, entered: &str, open: impl Fn(&str) -> Result<T, E>) -> Result<T, E> {
        open(entered).or_else(|error| {
            // Skip pipes, because reopening one that was already read could block forever.
            let file = self.passphrase_file.as_ref().filter(|path| path.is_file());
            let raw = file.and_then(|path| std::fs::read_to_string(path).map(Zeroizing::new).ok());
            match raw.as_ref().and_then(|text| text.lines().next()) {
                Some(line) if line != entered => open(line).map_err(|_| error),
                _ => Err(error),
            }
        })
    }

    /// The passphrase for a new backup. It has to be entered twice, because a typing error would
    /// make the backup useless.
    fn for_new_backup(&self, action: &str) -> Result<Zeroizing<String>, Failure> {
        if let Some(passphrase) = self.read_file_or_variable(action)? {
            return Ok(passphrase);
        }
        let first = prompt_for_passphrase(action, "Passphrase for the backup: ")?;
        if first != prompt_for_passphrase(action, "Repeat the passphrase: ")? {
            return Err(Failure::usage(
                action,
                "the two passphrases differ",
                PASSPHRASE_HINT,
            ));
        }
        Ok(first)
    }

    fn read_file_or_variable(&self, action: &str) -> Result<Option<Zeroizing<String>>, Failure> {
        let text = match &self.passphrase_file {
            Some(path) => {
                let text = text::read(path).map(Zeroizing::new);
                let failed = |e| {
                    Failure::new(
                        action,
                        format_args!("{}: {e}", path.display()),
                        PASSPHRASE_HINT,
                    )
                };
                let text = text.map_err(failed)?;
                Zeroizing::new(text.lines().next().unwrap_or_default().to_owned())
            }
            None => match option_or_variable(None, PASSPHRASE_VARIABLE)? {
                Some(text) => Zeroizing::new(text),
                None => return Ok(None),
            },
        };
        if text.is_empty() {
            Err(Failure::usage(
                action,
                "the passphrase is empty",
                PASSPHRASE_HINT,
            ))
        } else {
            Ok(Some(text))
        }
    }
}

/// Prompts on the terminal without echo, even if stdin and stdout are redirected.
fn prompt_for_passphrase(action: &str, prompt: &str) -> Result<Zeroizing<String>, Failure> {
    let text = rpassword::prompt_password(prompt).map(Zeroizing::new);
    let text = text.map_err(|_| {
        let cause = "cannot ask for the passphrase without a terminal";
        Failure::usage(action, cause, PASSPHRASE_HINT)
    })?;
    if text.is_empty() {
        Err(Failure::usage(
            action,
            "the passphrase is empty",
            PASSPHRASE_HINT,
        ))
    } else {
        Ok(text)
    }
}

/// Downloads an encrypted backup from the gateway to a file, or to stdout for `-`.
pub(super) fn save(
    api: &Api,
    action: &str,
    path: &Path,
    passphrase: &Passphrase,
    quiet: bool,
) -> Result<(), Failure> {
    let to_stdout = path == Path::new("-");
    if to_stdout && io::stdout().is_terminal() {
        let cause = "a backup cannot be printed to a terminal";
        return Err(Failure::usage(
            action,
            cause,
            "specify a file, or redirect the output",
        ));
    }
    let passphrase = passphrase.for_new_backup(action)?;
    let body = json!(messages::Backup {
        passphrase: passphrase.to_string()
    });
    let line = BACKUP.line_with_query(&BackupQuery { stream: true });
    let progress_message = format!("waiting for {}", api.base_url());
    let response = progress::during(action, &progress_message, || api.download(&line, &body))?;
    let response = response
        .map_err(|e| e.into_failure(action, "no backup was made", Diagnostic::to_string))?;
    let mut size = 0;
    let copy = |output: &mut dyn Write| {
        size = receive(ProgressReader::new(response), output, &passphrase)?;
        output.flush()
    };
    let write_result = progress::during(action, &progress_message, || {
        if to_stdout {
            copy(&mut io::stdout().lock())
        } else {
            write_atomically(path, copy)
        }
    });
    write_result.map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe if to_stdout => error.into(),
        _ => {
            let hint = "the backup was not written: check the free space, the permissions and the gateway log";
            Failure::new(action, format_args!("{}: {error}", path.display()), hint)
        }
    })?;
    if !quiet && !to_stdout {
        print(&format!(
            "encrypted backup in {}, {size} bytes: store the passphrase separately, because the backup cannot be read without it\n",
            path.display(),
        ))?;
    }
    Ok(())
}

/// Copies a backup and returns its size. A streamed backup is verified while copying, because a
/// proxy may hide truncation.
fn receive(input: impl Read, output: &mut dyn Write, passphrase: &str) -> io::Result<u64> {
    let mut tee = TeeReader {
        input,
        output,
        size: 0,
    };
    let start = stream::start(&mut tee)?;
    let mut all = BufReader::new(start.as_slice().chain(&mut tee));
    if stream::is_stream(&start) {
        let key = BackupKey::read(&mut all, passphrase.as_bytes())?;
        io::copy(&mut key.open(all), &mut io::sink())?;
    } else {
        io::copy(&mut all, &mut io::sink())?;
    }
    Ok(tee.size)
}

/// A reader that copies everything it reads to `output`.
struct TeeReader<'a, R> {
    input: R,
    output: &'a mut dyn Write,
    size: u64,
}

impl<R: Read> Read for TeeReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.output.write_all(&buffer[..count])?;
        self.size += count as u64;
        Ok(count)
    }
}

/// Replaces a file only after the new one is on disk, so that a failed backup does not destroy the
/// last one.
fn write_atomically(
    path: &Path,
    fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    // Pipes and devices are written directly.
    if fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return fill(&mut OpenOptions::new().write(true).open(path)?);
    }
    let mut partial = path.file_name().unwrap_or_default().to_owned();
    partial.push(".part");
    let partial = path.with_file_name(partial);
    match fs::remove_file(&partial) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = create_private(&partial)?;
    let write_result = fill(&mut file).and_then(|()| file.sync_all());
    let renamed = write_result.and_then(|()| fs::rename(&partial, path));
    if renamed.is_err() {
        let _ = fs::remove_file(&partial);
    }
    renamed
}

fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true);
    options.mode(0o600).open(path)
}

/// The content of a file for `apply`.
pub(super) enum InputFile {
    Bytes(Vec<u8>),
    /// A streamed backup.
    Stream(File),
}

impl InputFile {
    /// Reads a file, or stdin for `-`. A streamed backup is read twice, so one from a pipe goes to
    /// a temporary file, still encrypted.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        if path == Path::new("-") {
            return Self::from_reader(io::stdin().lock());
        }
        let mut file = File::open(path)?;
        if file.metadata()?.is_file() {
            if stream::is_stream(&stream::start(&mut file)?) {
                return Ok(Self::Stream(file));
            }
            file.rewind()?;
        }
        Self::from_reader(file)
    }

    fn from_reader(mut input: impl Read) -> io::Result<Self> {
        let mut bytes = stream::start(&mut input)?;
        if !stream::is_stream(&bytes) {
            input.read_to_end(&mut bytes)?;
            return Ok(Self::Bytes(text::clean(bytes)));
        }
        let path = std::env::temp_dir().join(format!("dgate-backup-{:x}", fastrand::u128(..)));
        let mut copy = || -> io::Result<Self> {
            let mut file = create_private(&path)?;
            fs::remove_file(&path)?;
            io::copy(&mut bytes.as_slice().chain(&mut input), &mut file)?;
            Ok(Self::Stream(file))
        };
        copy().map_err(|error| {
            let context = format!("cannot copy it to {} ($TMPDIR)", path.display());
            io::Error::new(error.kind(), format!("{context}: {error}"))
        })
    }
}

/// A large backup's documents, stored separately from its bundle.
pub(super) enum Documents {
    /// One JSON string per document.
    Read(Vec<String>),
    Stream(File, Box<BackupKey>),
}

impl Documents {
    /// Returns the number of documents, or `None` if they are streamed.
    pub(super) fn count(&self) -> Option<usize> {
        match self {
            Self::Read(all) => Some(all.len()),
            Self::Stream(..) => None,
        }
    }

    /// Returns each document as JSON.
    pub(super) fn read(&self) -> io::Result<Box<dyn Iterator<Item = io::Result<String>> + '_>> {
        Ok(match self {
            Self::Read(all) => Box::new(all.iter().cloned().map(Ok)),
            Self::Stream(file, key) => Box::new(decrypt_stream(file, key)?.lines().skip(1)),
        })
    }
}

/// Decrypts a streamed backup from its start.
fn decrypt_stream<'a>(mut file: &'a File, key: &'a BackupKey) -> io::Result<impl BufRead + 'a> {
    file.rewind()?;
    let mut input = BufReader::new(file);
    input.skip_until(b'\n')?;
    Ok(key.open(input))
}

/// A decrypted backup.
pub(super) struct OpenedBackup {
    pub(super) bundle: Value,
    /// The gateway's secret keys and resource ownership. `None` for backups made by older releases.
    pub(super) identity: Option<Identity>,
    /// For a large backup, the documents that are not included in `bundle`.
    pub(super) documents: Option<Documents>,
}

/// Decrypts and verifies a whole backup.
pub(super) fn open(
    name: &str,
    input: InputFile,
    passphrase: &Passphrase,
    action: &str,
) -> Result<OpenedBackup, Failure> {
    let action = format!("{action}: {name}");
    let entered = passphrase.for_existing_backup(&action)?;
    let parse = |json: &[u8]| {
        let read = || {
            Ok::<_, serde_json::Error>(OpenedBackup {
                bundle: serde_json::from_slice(json)?,
                identity: Identity::from_backup(json)?,
                documents: None,
            })
        };
        read().map_err(|_| {
            let hint = "was it made by a later release of dgate?";
            Failure::new(&action, "the backup contains no valid bundle", hint)
        })
    };
    let sealed = match input {
        InputFile::Bytes(sealed) => sealed,
        InputFile::Stream(file) => {
            let verified = progress::during(&action, "verifying the backup", || {
                passphrase.open(&entered, |entered| verify(&file, entered))
            });
            let (key, bundle) = verified.map_err(|error| {
                let hint = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
                    Some(SealError::Passphrase) => WRONG_PASSPHRASE_HINT,
                    _ => "nothing was changed: use another copy of the backup",
                };
                Failure::new(&action, error, hint)
            })?;
            let mut backup = parse(&bundle)?;
            backup.documents = Some(Documents::Stream(file, Box::new(key)));
            return Ok(backup);
        }
    };
    // Invalid UTF-8 means that the backup is damaged. Decryption then fails.
    let opened = passphrase.open(&entered, |entered| {
        open_with_passphrase(entered.as_bytes(), &String::from_utf8_lossy(&sealed))
    });
    drop(sealed);
    let opened = opened.map_err(|e| Failure::new(&action, e, WRONG_PASSPHRASE_HINT))?;
    let mut backup = parse(&opened)?;
    drop(opened);
    let Some(Value::Array(documents)) = backup.bundle.get_mut("documents") else {
        return Ok(backup);
    };
    let texts: Vec<_> = documents.iter().map(Value::to_string).collect();
    if texts.iter().map(String::len).sum::<usize>() <= MAX_UNSTREAMED_BYTES {
        return Ok(backup);
    }
    documents.clear();
    backup.documents = Some(Documents::Read(texts));
    Ok(backup)
}

/// Decrypts a streamed backup to its end. Returns its key and its first line.
fn verify(mut file: &File, passphrase: &str) -> io::Result<(BackupKey, Zeroizing<Vec<u8>>)> {
    file.rewind()?;
    let mut input = BufReader::new(file);
    let key = BackupKey::read(&mut input, passphrase.as_bytes())?;
    let mut plaintext = key.open(input);
    let mut bundle = Zeroizing::new(Vec::new());
    plaintext.read_until(b'\n', &mut bundle)?;
    io::copy(&mut plaintext, &mut io::sink())?;
    drop(plaintext);
    Ok((key, bundle))
}
