//! Maps request paths to assets, according to `html_handling` and `not_found_handling`.
//!
//! Each HTML file has one canonical path, such as `/about`. Variants such as `/about.html` and
//! `/about/` redirect to it.

use super::file::File;
use dgate_core::content::is_hidden_name;
use dgate_model::resource::{Assets, HtmlHandling, NotFoundHandling};
use http::StatusCode;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::collections::HashMap;

const INDEX: &str = "/index.html";

/// The characters that `encodeURIComponent` encodes, except the slash.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'!')
    .remove(b'~')
    .remove(b'*')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')');

pub(super) struct Pages {
    /// The files, keyed by decoded path.
    files: HashMap<String, File>,
    /// The length of the longest path.
    max_path_len: usize,
    html: HtmlHandling,
    not_found: NotFoundHandling,
}

/// A file's name and canonical path, both percent-encoded.
pub(super) struct Page {
    pub(super) name: String,
    pub(super) canonical_path: String,
}

pub(super) enum Lookup<'a> {
    File(StatusCode, &'a File),
    /// The request must be redirected to this canonical path.
    Redirect(String),
}

/// The two files that a path such as `/docs` can refer to.
#[derive(Clone, Copy, PartialEq)]
enum HtmlForm {
    /// `/docs.html`
    Page,
    /// `/docs/index.html`
    Index,
}

/// Whether the file at this path is never served.
pub(super) fn is_hidden(path: &str) -> bool {
    path.split('/').any(is_hidden_name)
}

impl Pages {
    pub(super) fn new(assets: &Assets) -> Self {
        let compile = |(path, hash): (&String, &String)| {
            let content = assets.contents.get(hash)?.clone();
            Some((path.clone(), File::new(path, hash, content)?))
        };
        let served = assets.files.iter().filter(|(path, _)| !is_hidden(path));
        Self {
            files: served.filter_map(compile).collect(),
            max_path_len: assets.files.keys().map(String::len).max().unwrap_or(0),
            html: assets.html_handling,
            not_found: assets.not_found_handling,
        }
    }

    pub(super) fn find(&self, path: &str) -> Option<Lookup<'_>> {
        let exact = self.files.get(path);
        let exact = exact.map(|file| Lookup::File(StatusCode::OK, file));
        if self.html == HtmlHandling::None {
            return exact;
        }
        if exact.is_none() {
            return self
                .find_variant(path)
                .or_else(|| self.find_name(path, path));
        }
        // A file is served under its own name if another file occupies its canonical path.
        let canonical = match path.strip_suffix(INDEX) {
            Some(name) => self.find_form(path, name, HtmlForm::Index),
            None => path
                .strip_suffix(".html")
                .and_then(|name| self.find_form(path, name, HtmlForm::Page)),
        };
        canonical.or(exact)
    }

    /// Returns the files whose names start with the percent-encoded `prefix`, sorted by canonical
    /// path.
    pub(super) fn with_prefix(&self, prefix: &str) -> Vec<Page> {
        let prefix = decode(prefix);
        let page = |name: &String| Page {
            name: encode(name),
            canonical_path: match self.find(name) {
                Some(Lookup::Redirect(canonical_path)) => encode(&canonical_path),
                _ => encode(name),
            },
        };
        // `/docs/` may be the canonical path of `/docs.html`.
        let start = prefix.trim_end_matches('/');
        let names = self.files.keys().filter(|name| name.starts_with(start));
        let mut pages: Vec<_> = names.map(page).collect();
        pages.sort_by(|a, b| a.canonical_path.cmp(&b.canonical_path));
        pages
    }

    /// Finds the page for a path that ends in `/index.html`, `/index`, `/` or `.html`.
    fn find_variant(&self, path: &str) -> Option<Lookup<'_>> {
        let mut endings = [INDEX, "/index", "/"].into_iter();
        if let Some(name) = endings.find_map(|ending| path.strip_suffix(ending)) {
            let index = self.find_form(path, name, HtmlForm::Index);
            return index.or_else(|| self.find_form(path, name, HtmlForm::Page));
        }
        self.find_name(path, path.strip_suffix(".html")?)
    }

    fn find_name(&self, path: &str, name: &str) -> Option<Lookup<'_>> {
        let page = self.find_form(path, name, HtmlForm::Page);
        page.or_else(|| self.find_form(path, name, HtmlForm::Index))
    }

    /// Resolves `path` to the file with this name and form, unless another file occupies its
    /// canonical path.
    fn find_form(&self, path: &str, name: &str, form: HtmlForm) -> Option<Lookup<'_>> {
        let file = self.file(name, form)?;
        let has_slash = match self.html {
            _ if name.is_empty() => true,
            HtmlHandling::ForceTrailingSlash => true,
            HtmlHandling::DropTrailingSlash => false,
            _ => form == HtmlForm::Index,
        };
        let is_taken = if has_slash {
            form == HtmlForm::Page && self.file(name, HtmlForm::Index).is_some()
        } else {
            self.files.contains_key(name)
                || form == HtmlForm::Index && self.file(name, HtmlForm::Page).is_some()
        };
        if is_taken {
            return None;
        }
        let canonical_path = [name, if has_slash { "/" } else { "" }].concat();
        if canonical_path == path {
            return Some(Lookup::File(StatusCode::OK, file));
        }
        Some(Lookup::Redirect(canonical_path))
    }

    fn file(&self, name: &str, form: HtmlForm) -> Option<&File> {
        let ending = if form == HtmlForm::Index {
            INDEX
        } else {
            ".html"
        };
        self.files.get(&[name, ending].concat())
    }

    /// Returns the fallback page for a path that matches no file.
    pub(super) fn not_found(&self, path: &str) -> Option<Lookup<'_>> {
        match self.not_found {
            NotFoundHandling::SinglePageApplication => {
                Some(Lookup::File(StatusCode::OK, self.files.get(INDEX)?))
            }
            NotFoundHandling::NotFoundPage => {
                // Skip prefixes longer than any asset path, to bound the work for very long paths.
                let ends = path
                    .rmatch_indices('/')
                    .filter(|(end, _)| *end < self.max_path_len);
                let mut folders = ends.filter_map(|(end, _)| path.get(..end));
                let file =
                    folders.find_map(|folder| self.files.get(&[folder, "/404.html"].concat()))?;
                Some(Lookup::File(StatusCode::NOT_FOUND, file))
            }
            _ => None,
        }
    }
}

/// Decodes the path of a request, and merges repeated slashes.
pub(super) fn decode(path: &str) -> String {
    let mut decoded = String::with_capacity(path.len());
    for segment in path.split_inclusive('/') {
        let text = percent_decode_str(segment).decode_utf8();
        decoded.push_str(text.as_deref().unwrap_or(segment));
    }
    merge_slashes(decoded)
}

/// Collapses repeated slashes, because browsers interpret a leading `//` as the start of a host
/// name.
pub(super) fn merge_slashes(mut path: String) -> String {
    let mut previous = ' ';
    path.retain(|next| std::mem::replace(&mut previous, next) != '/' || next != '/');
    path
}

/// Returns a path's canonical percent-encoding, which is the only one that serves the file.
pub(super) fn encode(path: &str) -> String {
    utf8_percent_encode(path, ENCODED).to_string()
}
