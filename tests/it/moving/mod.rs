//! Configurations, modules and scripts of DGate 1 and 2.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

mod import;
mod modules;
mod scripts;
