//! Configuration by many people, pipelines and programs.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

mod files;
mod history;
mod owners;
mod pipelines;
mod roles;
mod schemas;
mod writes;
