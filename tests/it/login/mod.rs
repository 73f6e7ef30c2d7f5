//! Tests of the plugins that decide who may come in, through a real listener.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

mod csrf;
mod forward_auth;
mod hmac_auth;
mod oidc;
