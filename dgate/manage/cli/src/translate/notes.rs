//! Collects warnings about settings that an import omits or changes. A note contains a field and a
//! reason, but never a value, which may be a secret.

/// An unknown field with one of these words in its name probably restricts access.
const ACCESS_WORDS: [&str; 9] = [
    "allow", "auth", "block", "deny", "jwt", "limit", "list", "private", "tls",
];

/// The warnings collected during one translation.
#[derive(Default)]
pub struct TranslationWarnings {
    access: Vec<String>,
    others: Vec<String>,
    /// The paths of unrecognized fields.
    pub unknown: Vec<String>,
}

impl TranslationWarnings {
    /// Adds a note that affects access control.
    pub fn access(&mut self, location: &str, reason: &str) {
        self.access.push(format!("{location}: {reason}"));
    }

    pub fn add(&mut self, location: &str, reason: &str) {
        self.others.push(format!("{location}: {reason}"));
    }

    /// Prints all notes to stderr, starting with the access control notes.
    pub fn print(&self) {
        let mut access = self.access.clone();
        let mut others = self.others.clone();
        for path in &self.unknown {
            let field = path.rsplit(' ').next().unwrap_or(path).to_lowercase();
            let restricts_access = ACCESS_WORDS.iter().any(|word| field.contains(word));
            let list = if restricts_access {
                &mut access
            } else {
                &mut others
            };
            list.push(format!("{path}: left out: unknown field"));
        }
        for (label, notes) in [("access", access), ("note", others)] {
            for note in notes {
                eprintln!("dgate: {label}: {}", note.replace(char::is_control, " "));
            }
        }
    }
}
