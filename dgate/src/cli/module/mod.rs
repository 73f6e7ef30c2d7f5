//! `dgate module`: tools for authors of modules.

mod run;
mod secrets;
mod show;
mod sources;
mod test;
mod types;

pub(super) use show::{Texts, report};

use crate::start::Builder;
use clap::Subcommand;
use std::process::ExitCode;

/// The commands under `dgate module`.
#[derive(Subcommand)]
pub(super) enum Module {
    /// Print dgate.d.ts, the types for modules
    ///
    /// With --out, they are written to a folder, together with a tsconfig.json if there is none. An editor or `tsc`
    /// then checks the modules there.
    Types(types::Types),
    /// Send one request through a module and print the response
    ///
    /// The gateway runs in this process without a listener, and has one route with this module. The module can import
    /// files beside it. Without --upstream, an echo answers the requests that the module does not answer.
    ///
    /// The response goes to stdout, log lines and exceptions go to stderr. The exit code is 1 if the module failed, and
    /// 78 if it does not compile.
    Run(Box<run::Run>),
    /// Run the tests of modules: *.test.ts and *.test.js
    ///
    /// Tests import `test`, `expect`, `gateway`, `upstream` and `mockFetch` from `dgate/test`. They use real gateways
    /// and have no network access.
    ///
    /// The exit code is 1 if a test failed or there is none, and 78 if a test file does not compile.
    Test(test::Test),
}

impl Module {
    pub(super) fn run(self, program: &Builder) -> ExitCode {
        match self {
            Self::Types(types) => types.run(),
            Self::Run(run) => run.run(),
            Self::Test(test) => test.run(program.only_plugins()),
        }
    }
}
