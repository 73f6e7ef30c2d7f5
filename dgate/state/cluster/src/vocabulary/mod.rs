//! Prevents a cluster from storing a plugin, field or enum value that one of its nodes does not
//! support.
//!
//! Each node derives its [`Vocabulary`](terms::Vocabulary), the set of supported terms, from the JSON Schemas of its
//! resources and plugins, so new fields need no manual registration. The log records a digest of
//! each member's vocabulary. The leader fetches each differing vocabulary once, and rejects changes
//! that use an unsupported term. The node that receives a change runs the same check, because the
//! leader may run an older release.

mod members;
mod terms;
#[cfg(test)]
mod tests;

pub(crate) use members::{RESPONSE_TIMEOUT, Vocabularies};
