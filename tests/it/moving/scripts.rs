//! `dgate-cli`, and old calls of the Admin API.
