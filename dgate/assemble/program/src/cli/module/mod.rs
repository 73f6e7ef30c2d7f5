//! `dgate module`: subcommands for creating, building, running and testing modules.

mod build;
mod consumer;
mod declaration;
mod env_types;
pub(super) mod inspect;
mod new;
mod project;
mod run;
mod secrets;
mod show;
mod sources;
mod store;
mod templates;
mod test;
mod types;

pub(super) use show::{SourceFiles, report};

use super::print_error;
use crate::start::Builder;
use clap::Subcommand;
use std::io::ErrorKind;
use std::process::ExitCode;

/// The commands under `dgate module`.
#[derive(Subcommand)]
pub(super) enum Module {
    /// Create a function or a ready-made plugin, with a test and type declarations
    ///
    /// Creates NAME.ts and NAME.test.ts, plus dgate.d.ts, tsconfig.json and package.json if they
    /// are missing. Files are never overwritten: if the name is taken, nothing is written and the
    /// exit code is 1.
    New(new::New),
    /// Print dgate.d.ts, the type declarations for modules
    ///
    /// With --out, the declarations are written to a folder, along with a tsconfig.json if it is
    /// missing, so that your editor or `tsc` can check the modules there. In a Worker project,
    /// `Env` is generated from the wrangler file.
    Types(types::Types),
    /// Bundle a module with the files and npm packages that it imports
    ///
    /// The output is one JavaScript file with an inline source map, for use as `source_file` in the
    /// `dgate serve` configuration. Other commands bundle automatically. Requires esbuild in
    /// node_modules/.bin or on the PATH.
    ///
    /// The exit code is 78 if the module has errors.
    Build(build::Build),
    /// Send one request through a module and print the response
    ///
    /// Runs an in-process gateway with no listener and a single route for this module. The module
    /// can import files and npm packages. Without --upstream, requests that the module does not
    /// handle go to an echo server. A module that a bundle or a wrangler file declares gets the same
    /// variables, secrets and bindings as in `dgate dev`.
    ///
    /// The response goes to stdout, log lines and exceptions go to stderr. The exit code is 1 if
    /// the module failed, and 78 if it does not compile.
    Run(Box<run::Run>),
    /// Run module tests: *.test.ts and *.test.js
    ///
    /// Tests import `test`, `expect`, `gateway`, `upstream` and `mockFetch` from `dgate/test`. They
    /// use real gateways and have no network access, except for sockets to the hosts in
    /// --permit-net. `gateway({ project })` serves a folder's bundles, with the variables in its
    /// .env file. In a Worker project, modules get the same variables, secrets and bindings as in
    /// `dgate dev`.
    ///
    /// The exit code is 1 if a test fails or no tests are found, and 78 if a test file does not
    /// compile.
    Test(test::Test),
}

impl Module {
    pub(super) fn run(self, builder: &Builder) -> ExitCode {
        dgate_js::detect_stuck_hooks();
        let result = match self {
            Self::New(new) => new.run().map(|()| ExitCode::SUCCESS),
            Self::Types(types) => types.run().map(|()| ExitCode::SUCCESS),
            Self::Build(build) => build.run(),
            Self::Run(run) => runtime().and_then(|runtime| runtime.block_on(run.run())),
            Self::Test(test) => test.run(builder.only_plugins()),
        };
        result.unwrap_or_else(|message| {
            print_error(&message, None);
            ExitCode::FAILURE
        })
    }
}

/// Builds a single-threaded Tokio runtime.
fn runtime() -> Result<tokio::runtime::Runtime, String> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let built = builder.enable_all().build();
    built.map_err(|error| format!("failed to start the async runtime: {error}"))
}

/// Converts the result of a write to stdout, treating a broken pipe as success.
fn ignore_broken_pipe<T: Default>(result: std::io::Result<T>) -> Result<T, String> {
    match result {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(T::default()),
        result => result.map_err(|error| format!("failed to write to stdout: {error}")),
    }
}
