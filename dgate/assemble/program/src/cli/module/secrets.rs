//! The `--secret` option of `dgate module run` and `dgate module test`. Values come from files or
//! the environment, so that they do not appear in the shell history or the process list.

use dgate_model::config::is_name;
use dgate_model::config::text::read_argument;

/// Secrets by name.
pub(super) type Secrets = Vec<(String, String)>;

/// The `--secret` option.
#[derive(clap::Args)]
pub(super) struct Options {
    /// Secret for `dgate/secrets`: NAME=@FILE from a file (`-` for stdin), or NAME=env:VARIABLE
    /// from the environment; repeatable
    #[arg(long = "secret", value_name = "NAME=@FILE|NAME=env:VARIABLE")]
    secrets: Vec<String>,
}

impl Options {
    /// Reads the secrets.
    ///
    /// # Errors
    /// Fails if an argument is invalid or cannot be read. The message never includes the secret's
    /// value.
    pub(super) fn read(&self) -> Result<Secrets, String> {
        self.secrets.iter().map(|argument| read(argument)).collect()
    }
}

fn read(argument: &str) -> Result<(String, String), String> {
    let usage = "pass a secret as NAME=@FILE or NAME=env:VARIABLE";
    let Some((name, from)) = argument.split_once('=') else {
        return Err(format!("--secret: {usage}"));
    };
    if !is_name(name) {
        return Err(format!("--secret: invalid name `{name}`"));
    }
    let secret_error = |cause: String| format!("--secret {name}: {cause}");
    let value = if let Some(file) = from.strip_prefix('@') {
        let text = read_argument(file);
        text.map_err(|error| secret_error(format!("{file}: {error}")))?
    } else if let Some(variable) = from.strip_prefix("env:") {
        std::env::var(variable).map_err(|_| {
            secret_error(format!("the environment variable `{variable}` is not set"))
        })?
    } else {
        // The argument may be the secret itself, so do not echo it.
        return Err(secret_error(format!(
            "{usage}, because the shell stores commands in its history"
        )));
    };
    Ok((name.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::read;

    #[test]
    fn rejects_values_on_the_command_line_without_repeating_them() {
        for argument in ["token=hunter2", "hunter2", "Tok en=hunter2"] {
            let error = read(argument).unwrap_err();
            assert!(
                !error.contains("hunter2") && error.contains("--secret"),
                "{error}"
            );
        }
        assert!(read("token=env:DGATE_NO_SUCH_VARIABLE").is_err());
        assert!(
            read("path=env:PATH").is_ok_and(|(name, value)| name == "path" && !value.is_empty())
        );
    }
}
