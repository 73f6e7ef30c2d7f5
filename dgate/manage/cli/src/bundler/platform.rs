//! Selects whether npm packages are bundled in their Workers build or their Node build. A project
//! declares this in `package.json`, because the builds behave differently. For example, `postgres`
//! always verifies certificates on Workers, but follows `sslmode` on Node.

use serde_json::Value;
use std::path::Path;

/// The hint for a package that needs its Node build.
pub(super) const NODE_HINT: &str =
    r#"to use the Node builds of packages, add `"dgate": { "platform": "node" }` to package.json"#;

const WORKERS_OPTIONS: &[&str] = &[
    // This selects the main fields `browser`, `module` and `main`, and the replacements in the
    // field `browser`.
    "--platform=browser",
    "--conditions=workerd,worker,browser,module",
    // Packages that support Workers check this to decide where to read `env` from.
    "--define:navigator.userAgent=\"Cloudflare-Workers\"",
];

const NODE_OPTIONS: &[&str] = &[
    // With `--platform=node`, unsupported Node modules would remain external and could not be
    // stubbed.
    "--platform=neutral",
    "--conditions=node",
    "--main-fields=main,module",
    "--define:process.version=\"v22.12.0\"",
    "--define:process.versions.node=\"22.12.0\"",
    "--define:process.release={\"name\":\"node\"}",
    "--define:__dirname=\"/\"",
    "--define:__filename=\"/index.js\"",
];

/// The runtime that packages assume.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Platform {
    Workers,
    Node,
}

impl Platform {
    /// Reads `dgate.platform` from the nearest `package.json`.
    pub(super) fn for_folder(folder: &Path) -> Result<Self, String> {
        for path in folder.ancestors().map(|dir| dir.join("package.json")) {
            let Ok(text) = dgate_model::config::text::read(&path) else {
                continue;
            };
            // esbuild reports an invalid file.
            let manifest: Value = serde_json::from_str(&text).unwrap_or_default();
            let Some(settings) = manifest.get("dgate") else {
                break;
            };
            return match settings["platform"].as_str() {
                Some("node") => Ok(Self::Node),
                Some("workers") => Ok(Self::Workers),
                _ => Err(format!(
                    "{}: `dgate.platform` must be \"node\" or \"workers\"",
                    path.display()
                )),
            };
        }
        Ok(Self::Workers)
    }

    /// The options for esbuild.
    pub(super) fn options(self) -> &'static [&'static str] {
        match self {
            Self::Workers => WORKERS_OPTIONS,
            Self::Node => NODE_OPTIONS,
        }
    }
}
