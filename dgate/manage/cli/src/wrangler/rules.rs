//! Applies a Cloudflare Worker's `rules`, which select the files that are imported as strings or
//! bytes. A glob with a distinctive extension becomes an esbuild loader, which also applies to
//! packages. Other globs are matched against the project's files.

use super::file::WranglerFile;
use crate::bundler::{Content, Embedded};
use dgate_js::ModuleFile;
use dgate_model::config::Problem;
use std::path::{Path, PathBuf};
use walkdir::{DirEntry, WalkDir};

/// Each embedded file adds an esbuild argument, and the OS limits the command line's length.
const MAX_EMBEDDED: usize = 2000;

/// Returns the globs of the `Text` and `Data` rules, in order of precedence.
fn globs(file: &WranglerFile) -> Vec<(&str, Content)> {
    let mut globs = Vec::new();
    for rule in &file.settings.rules {
        let content = match &*rule.kind {
            "Text" => Content::Text,
            "Data" => Content::Data,
            _ => continue,
        };
        globs.extend(rule.globs.iter().map(|glob| (glob.as_str(), content)));
    }
    globs
}

/// Returns esbuild `--loader` options for the globs that have a distinctive extension.
pub(super) fn loaders(file: &WranglerFile) -> Vec<String> {
    let mut arguments = Vec::new();
    // Reverse the order, because in esbuild the last option wins.
    for (glob, content) in globs(file).into_iter().rev() {
        let loader = match content {
            Content::Text => "text",
            Content::Data => "binary",
        };
        let extensions = extensions(glob).unwrap_or_default();
        arguments.extend(
            extensions
                .iter()
                .map(|ending| format!("--loader:{ending}={loader}")),
        );
    }
    arguments
}

/// Finds the files matched by globs that cannot be expressed as loaders.
pub(super) fn embedded(file: &WranglerFile, main: &Path) -> Result<Embedded, Vec<Problem>> {
    let mut path_globs = globs(file);
    path_globs.retain(|(glob, _)| extensions(glob).is_none());
    let mut embedded = Embedded::default();
    if path_globs.is_empty() {
        return Ok(embedded);
    }
    let unreadable = |error| file.error("/rules", format!("cannot search the project: {error}"));
    let root = Path::new(".")
        .join(file.resolve(""))
        .canonicalize()
        .map_err(unreadable)?;
    let main = main.canonicalize().map_err(unreadable)?;
    for path in project_files(&root).filter(|path| *path != main) {
        let name = format!("/{}", path.strip_prefix(&root).unwrap_or(&path).display());
        if let Some((_, content)) = path_globs.iter().find(|(glob, _)| matches(glob, &name)) {
            embedded.0.insert(path, *content);
        }
    }
    if embedded.0.len() > MAX_EMBEDDED {
        return Err(file.error(
            "/rules",
            format!("the rules match more than {MAX_EMBEDDED} files: use narrower globs"),
        ));
    }
    Ok(embedded)
}

/// Lists files recursively, skipping `node_modules`, hidden folders and symlinks.
fn project_files(root: &Path) -> impl Iterator<Item = PathBuf> {
    let is_skipped = |entry: &DirEntry| {
        let name = entry.file_name();
        entry.file_type().is_dir()
            && (name == "node_modules" || name.as_encoded_bytes().starts_with(b"."))
    };
    let entries = WalkDir::new(root).min_depth(1).into_iter();
    let entries = entries
        .filter_entry(move |entry| !is_skipped(entry))
        .flatten();
    entries
        .filter(|entry| entry.file_type().is_file())
        .map(DirEntry::into_path)
}

/// Whether a glob matches the end of a path that starts with `/`. As in wrangler, `*` also matches
/// slashes.
fn matches(glob: &str, path: &str) -> bool {
    let glob = format!(
        "/{}",
        glob.trim_start_matches("./")
            .trim_start_matches("../")
            .trim_start_matches("*/")
            .trim_start_matches("**/")
    );
    let mut parts: Vec<_> = glob.split('*').collect();
    let Some(mut rest) = parts.pop().and_then(|end| path.strip_suffix(end)) else {
        return false;
    };
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else {
            return false;
        };
        rest = after;
    }
    true
}

/// Returns the extensions that a glob matches, such as `.html`. esbuild selects loaders by
/// extension alone, so this returns `None` if the glob has no literal extension or uses a source
/// file extension.
fn extensions(glob: &str) -> Option<Vec<String>> {
    let name = glob.rsplit('/').next()?;
    let ending = &name[name.find('.')?..];
    let extensions = match ending
        .strip_suffix('}')
        .and_then(|list| list.split_once('{'))
    {
        Some((start, choices)) => choices
            .split(',')
            .map(|choice| format!("{start}{}", choice.trim()))
            .collect(),
        None => vec![ending.to_owned()],
    };
    let is_usable = |ending: &String| {
        let extension = &ending[1..];
        let is_literal = !extension.is_empty()
            && !extension.ends_with('.')
            && !extension.contains(['*', '?', '[', '{', '=']);
        is_literal && !ModuleFile::ENTRIES.contains(&extension)
    };
    extensions.iter().all(is_usable).then_some(extensions)
}

#[cfg(test)]
mod tests {
    use super::{extensions, matches};

    #[test]
    fn a_glob_matches_at_any_depth() {
        for glob in [
            "*/web/**",
            "web/*",
            "./web/*.js",
            "**/web/**/*.js",
            "a/b.js",
        ] {
            assert!(matches(glob, "/web/a/b.js"), "{glob}");
            assert!(!matches(glob, "/myweb/b.js"), "{glob}");
        }
    }

    #[test]
    fn extracts_extensions_from_globs() {
        let found = |glob| extensions(glob).map(|all| all.join(" "));
        assert_eq!(found("**/*.client.js").unwrap(), ".client.js");
        assert_eq!(found("./fonts/*.{ttf, otf}").unwrap(), ".ttf .otf");
        assert_eq!(found("v1.2/schema.graphql").unwrap(), ".graphql");
        for glob in ["templates/*", "public/*.js", "**/*.*", "*."] {
            assert_eq!(found(glob), None, "{glob}");
        }
    }
}
