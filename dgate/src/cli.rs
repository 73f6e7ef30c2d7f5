//! The command line. Data goes to stdout, everything else to stderr.

pub use dgate_program::cli::{INVALID, run};
