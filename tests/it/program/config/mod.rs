//! Tests of the binary's command line and configuration, with one file for each subject.

mod commands;
mod default_storage;
mod errors;
mod owned;
mod reload;
mod replace;
mod serve;
mod sources;
mod systemd;
mod warnings;

/// A minimal configuration file that listens on free ports and logs JSON.
const LISTEN: &str = "version: 1\nproxy: { listen: '127.0.0.1:0' }\nadmin: { listen: '127.0.0.1:0' }\nlog: { format: json }\n";
