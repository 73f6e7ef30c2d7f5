//! The commands for the history and the whole state: `dgate revisions`, `undo`, `rollback` and `export`.

mod export;
mod follow;
mod revisions;
mod rollback;

pub(in crate::cli) use export::Export;
pub(in crate::cli) use revisions::Revisions;
pub(in crate::cli) use rollback::{Rollback, Undo};

const HINT: &str = "`dgate revisions` lists the available ones";
