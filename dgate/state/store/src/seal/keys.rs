//! Reads and writes the keys of a [`Sealer`](super::Sealer), in text form and in a file with
//! mode 0600.

use super::SealError;
use crate::folder::{OTHERS_MASK, chown_to_directory_owner, copy_owner_and_mode, parent};
use data_encoding::{BASE64_NOPAD, BASE64URL_NOPAD, HEXLOWER_PERMISSIVE};
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

pub(super) type MasterKey = Zeroizing<[u8; 32]>;

pub(super) fn random() -> MasterKey {
    let mut key = MasterKey::default();
    getrandom::fill(&mut key[..]).expect("the system random number generator is available");
    key
}

/// Parses keys separated by whitespace or commas, where `#` starts a comment. `place` describes
/// their source in errors.
pub(super) fn parse(text: &str, place: &str) -> Result<Vec<MasterKey>, SealError> {
    let mut keys = Vec::new();
    let lines = text.lines().enumerate();
    for (number, line) in lines {
        let line = line.split('#').next().unwrap_or_default();
        for word in line
            .split(|c: char| c == ',' || c.is_whitespace())
            .filter(|word| !word.is_empty())
        {
            let key = decode(word).ok_or_else(|| SealError::KeyForm {
                place: format!("{place}, line {},", number + 1),
            });
            keys.push(key?);
        }
    }
    if keys.is_empty() {
        let place = place.to_owned();
        return Err(SealError::NoKey { place });
    }
    Ok(keys)
}

fn decode(word: &str) -> Option<MasterKey> {
    let bytes = match word.len() {
        64 => HEXLOWER_PERMISSIVE.decode(word.as_bytes()),
        _ => {
            let word = word.trim_end_matches('=').as_bytes();
            BASE64_NOPAD
                .decode(word)
                .or_else(|_| BASE64URL_NOPAD.decode(word))
        }
    };
    let bytes = Zeroizing::new(bytes.ok()?);
    Some(Zeroizing::new(bytes[..].try_into().ok()?))
}

/// Reads the keys from a file. Only its owner and optionally a group may have access.
pub(super) fn read(path: &Path) -> Result<Vec<MasterKey>, SealError> {
    let io = |source| error(path, source);
    let file = File::open(path).map_err(io)?;
    let mode = file.metadata().map_err(io)?.permissions().mode() & 0o777;
    if mode & OTHERS_MASK != 0 {
        let path = path.into();
        return Err(SealError::Permissions { path, mode });
    }
    let text = Zeroizing::new(dgate_model::config::text::read_from(file).map_err(io)?);
    parse(&text, &format!("key file {}", path.display()))
}

/// Creates a key file with a random key unless the file exists. Returns whether it was created.
pub(super) fn create_if_absent(path: &Path, make_dir: Option<&Path>) -> Result<bool, SealError> {
    if path.try_exists().map_err(|source| error(path, source))? {
        return Ok(false);
    }
    if let Some(dir) = make_dir {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.map_err(|source| error(dir, source))?;
    }
    let new = write_temporary(path, &[random()], None)?;
    // Uses a link instead of a rename: if two processes start at the same time, only one creates
    // the key, and both read it.
    let linked = fs::hard_link(&new, path);
    let removed = fs::remove_file(&new);
    match linked {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(false),
        Err(source) => return Err(error(path, source)),
    }
    removed.map_err(|source| error(&new, source))?;
    chown_to_directory_owner(path);
    sync_directory(path)?;
    Ok(true)
}

/// Atomically replaces a key file, preserving its owner and permissions.
pub(super) fn replace(path: &Path, keys: &[MasterKey]) -> Result<(), SealError> {
    let old = fs::metadata(path).map_err(|source| error(path, source))?;
    let new = write_temporary(path, keys, Some(&old))?;
    fs::rename(&new, path).map_err(|source| error(path, source))?;
    sync_directory(path)
}

fn write_temporary(
    path: &Path,
    keys: &[MasterKey],
    old: Option<&Metadata>,
) -> Result<PathBuf, SealError> {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    // A random name, because two containers with the same volume may have the same process id.
    let mut nonce = [0; 8];
    getrandom::fill(&mut nonce).expect("the system random number generator is available");
    name.push(format!(".new-{}", HEXLOWER_PERMISSIVE.encode(&nonce)));
    let new = path.with_file_name(name);
    let write_result = (|| {
        let mut options = OpenOptions::new();
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&new)?;
        let mut text = Zeroizing::new(String::from(
            "# Keys of DGate: the first one encrypts, all of them decrypt. Keep this file secret.\n",
        ));
        // Reserve the capacity up front, so that reallocation leaves no copy of the keys in memory.
        text.reserve(keys.len() * 48);
        for key in keys {
            data_encoding::BASE64.encode_append(&key[..], &mut text);
            text.push('\n');
        }
        file.write_all(text.as_bytes())?;
        if let Some(old) = old {
            copy_owner_and_mode(&file, old)?;
        }
        file.sync_all()
    })();
    write_result.map_err(|source| {
        let _ = fs::remove_file(&new);
        error(&new, source)
    })?;
    Ok(new)
}

fn sync_directory(path: &Path) -> Result<(), SealError> {
    let synced = File::open(parent(path)).and_then(|dir| dir.sync_all());
    synced.map_err(|source| error(parent(path), source))
}

fn error(path: &Path, source: io::Error) -> SealError {
    let path = path.into();
    SealError::Io { path, source }
}
