//! Modules with `api: v1`.
