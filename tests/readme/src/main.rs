//! The Rust program of the README. As a member of the workspace, it shares all libraries with the
//! other tests.

include!(concat!(env!("OUT_DIR"), "/main.rs"));
