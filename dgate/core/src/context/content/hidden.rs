//! Identifies dotfiles, which static file serving must never expose.

/// Returns whether a file or directory is hidden and must not be served: its name starts with a dot
/// and is not `.well-known`. The `files` plugin and module assets apply this rule to every path
/// segment.
///
/// ```
/// use dgate_core::content::is_hidden_name;
///
/// assert!(is_hidden_name(".htpasswd"));
/// assert!(!is_hidden_name(".well-known"));
/// ```
pub fn is_hidden_name(name: &str) -> bool {
    name.starts_with('.') && name != ".well-known"
}
