//! Maps request paths to file names relative to the document root. Parses `try_files`, and rejects
//! hidden files and path traversal.

use dgate_core::FieldError;
use dgate_core::content::is_hidden_name;
use percent_encoding::percent_decode_str;

/// The nginx variable that represents the request path in `try_files`.
const URI: &str = "$uri";

/// An entry of `try_files`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Candidate {
    /// `$uri`
    File,
    /// `$uri/`
    Index,
    /// The request path with a prefix or suffix, such as `$uri.html`.
    Pattern(NamePattern),
    /// The same file for all requests, such as `/maintenance.html`.
    Fixed(String),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct NamePattern {
    folder: String,
    suffix: String,
}

impl NamePattern {
    /// `None` if the result is hidden, as `docs/.html` is for `/docs/`.
    pub(crate) fn apply(&self, name: &str, has_slash: bool) -> Option<String> {
        let slash = if has_slash { "/" } else { "" };
        let path = [&self.folder, "/", name, slash, &self.suffix].concat();
        if path.ends_with('/') {
            return None;
        }
        sanitize_path(&path)
    }

    /// The inverse of [`Self::apply`]: the requested name that leads to `file`.
    pub(crate) fn requested_name<'f>(&self, file: &'f str) -> Option<&'f str> {
        let name = file.strip_suffix(&self.suffix)?;
        match self.folder.trim_matches('/') {
            "" => Some(name),
            folder => name.strip_prefix(folder)?.strip_prefix('/'),
        }
    }
}

impl Candidate {
    fn parse(text: &str, is_strict: bool) -> Result<Self, &'static str> {
        if is_strict && text.starts_with('/') && !text.contains('$') {
            let name = sanitize_path(text).filter(|_| !text.ends_with('/'));
            let reason = "expected a file below `root` that is not hidden, such as `/closed.html`";
            return name.map(Self::Fixed).ok_or(reason);
        }
        let Some((folder, suffix)) = text.split_once(URI) else {
            return Err(
                "expected a path with `$uri`, such as `$uri.html`: set `fallback` for a fixed file, and omit `=404` and `@name`",
            );
        };
        match (folder, suffix) {
            ("" | "/", "") => return Ok(Self::File),
            ("" | "/", "/") => return Ok(Self::Index),
            _ => {}
        }
        if [folder, suffix]
            .iter()
            .any(|part| part.contains(['$', '{', '?', ' ']))
        {
            return Err(
                "expected one path with one `$uri`, without other variables or a query, such as `$uri.html`",
            );
        }
        let pattern = NamePattern {
            folder: folder.to_owned(),
            suffix: suffix.to_owned(),
        };
        if pattern.apply("page", false).is_none() {
            return Err("expected a file below `root` that is not hidden, such as `$uri.html`");
        }
        Ok(Self::Pattern(pattern))
    }
}

/// Parses `try_files`, prepending `$uri` and appending `$uri/` if they are missing. With `strict`,
/// a list without `$uri` is used unchanged.
pub(crate) fn candidates(
    try_files: &[String],
    is_strict: bool,
) -> Result<Vec<Candidate>, FieldError> {
    let mut candidates = Vec::new();
    for (at, text) in try_files.iter().enumerate() {
        candidates.push(
            Candidate::parse(text, is_strict)
                .map_err(|reason| FieldError::new(format!("/try_files/{at}"), reason))?,
        );
    }
    if is_strict && !candidates.is_empty() && !candidates.contains(&Candidate::File) {
        return Ok(candidates);
    }
    if !candidates.contains(&Candidate::File) {
        candidates.insert(0, Candidate::File);
    }
    if !candidates.contains(&Candidate::Index) {
        candidates.push(Candidate::Index);
    }
    Ok(candidates)
}

/// Whether any path segment is a hidden name. `%2F` is not a separator.
pub(crate) fn has_hidden_name(path: &str) -> bool {
    path.split('/')
        .any(|segment| is_hidden_name(&percent_decode_str(segment).decode_utf8_lossy()))
}

/// Decodes a request path into a file name relative to the root.
pub(crate) fn decode_name(path: &str) -> Option<String> {
    let decoded = percent_decode_str(path).decode_utf8().ok()?;
    let has_escapes = decoded.len() != path.len();
    // `%2F` is not a slash, and no file has one in its name.
    if has_escapes && decoded.matches('/').count() != path.matches('/').count() {
        return None;
    }
    sanitize_path(&decoded)
}

/// Removes empty segments and surrounding slashes from a decoded path. Returns `None` if it
/// contains a hidden name or a dot segment.
pub(crate) fn sanitize_path(path: &str) -> Option<String> {
    let mut name = String::with_capacity(path.len());
    for segment in path.split('/').filter(|segment| !segment.is_empty()) {
        if is_hidden_name(segment) || segment.contains(['\0', '\\']) {
            return None;
        }
        if !name.is_empty() {
            name.push('/');
        }
        name.push_str(segment);
    }
    Some(name)
}
