//! Support for third-party layers and services, which declare nothing to DGate.
//!
//! Each module makes a guess that cannot be fully correct, so each has an explicit form, which the
//! manual teaches. Do not add more guesses.
//!
//! | Module | Guesses | Explicit form |
//! | --- | --- | --- |
//! | `recipient` | which axum extractors a service expects | `dgate::layer::axum` |
//! | `clones` | which upstreams and plugins a service contains | `Upstream::required_by` |
//! | `recovery` | which request a copy belongs to | `Exchange::attach` |
//! | `dropped` | why a layer has dropped a call | `Exchange::set_cancellation` |

pub(crate) mod clones;
pub(crate) mod dropped;
mod recipient;
pub(crate) mod recovery;

pub(crate) use recipient::recipient;
