//! Converts a Cloudflare Worker project to DGate resources: one module with its assets, collections
//! and routes. The gateway itself never reads wrangler files.
//!
//! - `dotenv`, `references`, `variables`, `scripts` and `file` parse the project's files.
//! - `names`, `bindings`, `hyperdrive`, `queues`, `build`, `rules`, `cron` and `routes` translate
//!   settings.
//! - `worker` loads and bundles a project.
//! - `local` builds the resources for `dgate dev`.
//! - `deployment` and `placement` build the resources for `dgate deploy`.
//! - `types` infers the TypeScript types of `env`.

mod bindings;
mod build;
mod cron;
mod deployment;
mod dotenv;
mod file;
mod hyperdrive;
mod local;
mod names;
mod placement;
mod queues;
mod references;
mod routes;
mod rules;
mod scripts;
mod types;
mod variables;
mod worker;

pub(crate) use deployment::{Deployment, Target};
pub use file::find;
pub use local::{LocalProjects, LocalResources};
pub(crate) use placement::{ProtectedRoutes, Protection, routes_after_first};
pub(crate) use routes::Pattern;
pub use types::env_types;
pub(crate) use variables::SecretFiles;
pub use variables::add_env_file;
pub(crate) use worker::Worker;
