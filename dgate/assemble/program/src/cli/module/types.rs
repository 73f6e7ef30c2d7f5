//! `dgate module types`: writes `dgate.d.ts` and a matching `tsconfig.json`.

use super::env_types::declarations;
use super::ignore_broken_pipe;
use dgate_model::config::text;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

/// Settings that match the gateway: no DOM and Node types, legacy decorators, and each file
/// compiled on its own. `skipLibCheck` is needed because packages such as Hono reference DOM types.
const TSCONFIG: &str = r#"{
  "compilerOptions": {
    "strict": true,
    "noEmit": true,
    "target": "ES2022",
    "lib": ["ES2024"],
    "types": [],
    "module": "esnext",
    "moduleResolution": "bundler",
    "moduleDetection": "force",
    "allowImportingTsExtensions": true,
    "allowJs": true,
    "resolveJsonModule": true,
    "isolatedModules": true,
    "skipLibCheck": true,
    "experimentalDecorators": true
  }
}
"#;

/// Arguments of `dgate module types`.
#[derive(clap::Args)]
pub(in crate::cli) struct Types {
    /// Folder for dgate.d.ts; created if necessary
    #[arg(short, long, value_name = "DIR", value_hint = clap::ValueHint::DirPath)]
    out: Option<PathBuf>,
}

impl Types {
    pub(super) fn run(self) -> Result<(), String> {
        let Some(folder) = self.out else {
            let types = declarations(Path::new("."), None);
            return ignore_broken_pipe(std::io::stdout().write_all(types.as_bytes()));
        };
        write(&folder)
            .map_err(|(path, error)| format!("failed to write {}: {error}", path.display()))
    }
}

fn write(folder: &Path) -> Result<(), (PathBuf, std::io::Error)> {
    std::fs::create_dir_all(folder).map_err(|e| (folder.to_owned(), e))?;
    let types = folder.join("dgate.d.ts");
    let previous = text::read(&types).ok();
    std::fs::write(&types, declarations(folder, previous.as_deref()))
        .map_err(|e| (types.clone(), e))?;
    eprintln!("wrote {}", types.display());
    write_tsconfig(folder)
}

/// Writes a `tsconfig.json` if there is none.
pub(super) fn write_tsconfig(folder: &Path) -> Result<(), (PathBuf, std::io::Error)> {
    let settings = folder.join("tsconfig.json");
    match create_file(&settings, TSCONFIG) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            if text::read(&settings).is_ok_and(|text| text != TSCONFIG) {
                let tsconfig_path = settings.display();
                eprintln!(
                    "kept {tsconfig_path}: modules need `\"lib\": [\"ES2024\"]` and `\"types\": []` in it, \
                     with `isolatedModules`, `experimentalDecorators` and `skipLibCheck` turned on"
                );
            }
            Ok(())
        }
        result => result.map_err(|error| (settings, error)),
    }
}

/// Creates a file and prints its path. Fails if the file exists.
pub(super) fn create_file(path: &Path, text: &str) -> std::io::Result<()> {
    std::fs::File::create_new(path)?.write_all(text.as_bytes())?;
    eprintln!("wrote {}", path.display());
    Ok(())
}
