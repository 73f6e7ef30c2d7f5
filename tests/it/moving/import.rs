//! `dgate import`, and old configuration files.
