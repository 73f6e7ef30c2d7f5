//! The plugins, fields and enum values supported by releases before 3.2, whose nodes cannot report
//! their own vocabulary.

use super::terms::Vocabulary;

/// One section per release, listing the terms that it added. Each section's heading is a command
/// kind letter that the release introduced. The file never changes.
const RELEASED: &str = include_str!("released.txt");

impl Vocabulary {
    /// Returns the built-in terms of the release that supports the command kinds in `letters`.
    pub fn released(letters: &str) -> Self {
        let mut known = Self::default();
        for section in RELEASED.split("# ") {
            let mut lines = section.lines();
            if lines.next().is_some_and(|letter| letters.contains(letter)) {
                known.0.extend(lines.map(str::to_owned));
            }
        }
        known
    }
}
