//! Lists crates' public items from rustdoc JSON: `dgate-api-list JSON_FOLDER LIST_FOLDER CRATE…`.
//! `just api` compares the lists with `tests/golden/api`.
//!
//! The other crates in `JSON_FOLDER` are internal. Their items are listed only where one of the
//! named crates re-exports them.

mod merge;
mod shown;

use merge::Document;
use public_api::PublicItem;
use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The auto traits that applications rely on. Only their absence is listed, so losing one adds a
/// line.
const AUTO_TRAITS: [&str; 5] = ["Send", "Sync", "Unpin", "UnwindSafe", "RefUnwindSafe"];

/// Auto traits and markers that stable Rust cannot name.
const UNSTABLE_TRAITS: [&str; 3] = ["Freeze", "UnsafeUnpin", "StructuralPartialEq"];

fn main() -> ExitCode {
    let Err(error) = write_lists() else {
        return ExitCode::SUCCESS;
    };
    eprintln!("{error}");
    ExitCode::FAILURE
}

fn write_lists() -> Result<()> {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [documents, lists, names @ ..] = &arguments[..] else {
        return Err("usage: dgate-api-list JSON_FOLDER LIST_FOLDER CRATE…".into());
    };
    let documents = Path::new(documents);
    let lists = Path::new(lists);
    fs::create_dir_all(lists)?;
    for name in names {
        let list = list(documents, name, names).map_err(|error| format!("{name}: {error}"))?;
        fs::write(lists.join(name).with_extension("txt"), list)?;
    }
    shown::require_named_types(&shown_view(documents, names)?, names)
}

/// Merges all crates as their documentation shows them.
fn shown_view(folder: &Path, public_crates: &[String]) -> Result<Document> {
    let read = |name: &str| Document::read(&folder.join(name).with_extension("json"));
    let mut document = read(shown::MAIN_CRATE)?;
    let mut others: BTreeSet<_> = document.dependencies().collect();
    others.extend(public_crates.iter().cloned());
    for other in others.iter().filter(|name| name.starts_with("dgate_")) {
        document.add(read(other)?);
    }
    document.link();
    Ok(document)
}

/// Lists a crate's public items, one per line.
fn list(folder: &Path, name: &str, public_crates: &[String]) -> Result<String> {
    let mut document = Document::read(&folder.join(name).with_extension("json"))?;
    let inner: Vec<_> = document
        .dependencies()
        .filter(|other| other.starts_with("dgate_") && !public_crates.contains(other))
        .collect();
    for other in inner {
        document.add(Document::read(&folder.join(other).with_extension("json"))?);
    }
    document.link();
    let merged = folder.join("merged.json");
    document.write(&merged)?;

    let api = public_api::Builder::from_rustdoc_json(merged).omit_blanket_impls(true);
    let api = api.build().map_err(|error| {
        format!("{error}; a newer Rust may need a newer public-api in tests/api")
    })?;
    require_documentation(&document, api.items())?;
    let mut lines: Vec<_> = api.items().map(ToString::to_string).collect();
    lines.retain(|line| should_list(line));
    lines.dedup();
    Ok(lines
        .iter()
        .map(|line| strip_std_paths(line) + "\n")
        .collect())
}

/// Fails if a re-exported item is undocumented. The compiler does not check this: internal crates
/// allow `missing_docs`, because most of their `pub` items are not public API.
fn require_documentation<'a>(
    document: &Document,
    items: impl Iterator<Item = &'a PublicItem>,
) -> Result<()> {
    let undocumented: Vec<_> = items
        .filter(|item| document.lacks_documentation(item.id().0, item.parent_id().map(|id| id.0)))
        .map(ToString::to_string)
        .collect();
    if undocumented.is_empty() {
        return Ok(());
    }
    let items = undocumented.join("\n");
    Err(format!("document these items, or hide them with #[doc(hidden)]:\n{items}").into())
}

fn should_list(line: &str) -> bool {
    let Some((head, _)) = line
        .split_once(" for ")
        .filter(|_| line.starts_with("impl"))
    else {
        return true;
    };
    let name = head.rsplit("::").next().unwrap_or(head);
    let is_implied =
        AUTO_TRAITS.contains(&name) && !head.contains('!') && !line.contains(" where ");
    !is_implied && !UNSTABLE_TRAITS.contains(&name)
}

/// Removes standard library module paths, which change between Rust releases.
fn strip_std_paths(line: &str) -> String {
    let words = line.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    let short = |word| {
        if ["core::", "alloc::", "std::"]
            .iter()
            .any(|root| str::starts_with(word, root))
        {
            str::rsplit(word, "::").next().unwrap_or(word)
        } else {
            word
        }
    };
    words.map(short).collect()
}
