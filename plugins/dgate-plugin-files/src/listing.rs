//! Renders HTML directory listings. A listing only includes entries that the plugin would serve.

use crate::names::sanitize_path;
use crate::root::Root;
use dgate_core::content::{is_private_resolved, is_project_file};
use dgate_core::placeholder::escape_html;
use dgate_core::{Body, Response};
use http::{HeaderValue, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::fs::{self, DirEntry};
use std::io;
use std::path::Path;

/// Maximum number of directory entries to read, including hidden ones.
const MAX_ENTRIES: usize = 10_000;
const ESCAPED_IN_LINKS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The order of the fields sorts folders first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    is_file: bool,
    name: String,
}

impl Item {
    fn name_with_slash(&self) -> String {
        let slash = if self.is_file { "" } else { "/" };
        format!("{}{slash}", self.name)
    }
}

/// Lists `folder`, which is relative to the root. `path` is the client's request path.
/// `is_protected` receives the name of each entry, with a trailing slash for a folder.
pub(crate) async fn respond(
    root: &Root,
    folder: &str,
    path: &str,
    is_protected: impl Fn(&str) -> bool + Send + 'static,
) -> io::Result<Response> {
    let root = root.clone();
    let folder = folder.to_owned();
    let path = path.to_owned();
    let render = move || page(root.path(), &folder, &path, &is_protected);
    let page = tokio::task::spawn_blocking(render).await??;
    let mut response = Response::new(Body::from(page));
    let html = HeaderValue::from_static("text/html; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, html);
    Ok(response)
}

fn page(
    root: &Path,
    folder: &str,
    path: &str,
    is_protected: &dyn Fn(&str) -> bool,
) -> io::Result<String> {
    let root = root.canonicalize()?;
    let folder = root.join(folder).canonicalize()?;
    if !folder.starts_with(&root) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let mut entries = fs::read_dir(folder)?;
    let mut items = Vec::new();
    for entry in entries.by_ref().take(MAX_ENTRIES) {
        items.extend(item(&root, &entry?));
    }
    items.retain(|item| !is_protected(&item.name_with_slash()));
    items.sort();
    let title = format!("Index of {}", escape_html(path));
    let mut page = format!("<!doctype html>\n<title>{title}</title>\n<h1>{title}</h1>\n<ul>\n");
    if path != "/" {
        page.push_str("<li><a href=\"../\">../</a>\n");
    }
    page.extend(items.iter().map(line));
    page.push_str("</ul>\n");
    if entries.next().is_some() {
        page.push_str("<p>This listing is truncated: the folder has more entries.\n");
    }
    Ok(page)
}

/// Returns `None` for hidden and private files, devices and symbolic links that point outside the root.
fn item(root: &Path, entry: &DirEntry) -> Option<Item> {
    let name = sanitize_path(entry.file_name().to_str()?)?;
    let mut metadata = entry.metadata().ok()?;
    if metadata.is_symlink() {
        let target = entry.path().canonicalize().ok()?;
        if !target.starts_with(root)
            || is_private_resolved(&target, None)
            || is_project_file(&target, root)
        {
            return None;
        }
        metadata = target.metadata().ok()?;
    }
    let path = entry.path();
    if is_private_resolved(&path, Some(&metadata)) || is_project_file(&path, root) {
        return None;
    }
    let kind = metadata.file_type();
    let is_file = kind.is_file();
    (is_file || kind.is_dir()).then_some(Item { is_file, name })
}

fn line(item: &Item) -> String {
    let slash = if item.is_file { "" } else { "/" };
    let link = utf8_percent_encode(&item.name, ESCAPED_IN_LINKS);
    let text = escape_html(&item.name);
    format!("<li><a href=\"{link}{slash}\">{text}{slash}</a>\n")
}
