//! Commands for revision history and state export: `dgate revisions`, `undo`, `rollback` and
//! `export`.

mod export;
mod follow;
mod revisions;
mod rollback;

pub(crate) use export::Export;
pub(crate) use revisions::Revisions;
pub(crate) use rollback::{Rollback, Undo};

const HINT: &str = "`dgate revisions` lists the available ones";
