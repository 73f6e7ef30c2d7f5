//! `dgate serve`. It uses only the public API: a test compiles this file outside of the crate.

use super::{Builder, StartError};
use std::path::PathBuf;

/// Runs the gateway, using the `--config` file if one was given.
pub(super) async fn serve(
    builder: Builder,
    file: Option<PathBuf>,
    demo: bool,
) -> Result<(), StartError> {
    let builder = match file {
        Some(file) => builder.config_file(file),
        None => builder.find_config(),
    };
    builder.demo(demo).run().await
}
