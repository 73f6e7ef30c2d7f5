//! Configuration by many people, pipelines and programs.

mod files;
mod history;
mod owners;
mod pipelines;
mod roles;
mod schemas;
mod writes;
