//! A clap value parser for free-text options, which may start with a hyphen, as in `-m "- fix"`.

use clap::builder::TypedValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Accepts any string except the name of an option, because that usually means the value was
/// forgotten and the option would be swallowed.
#[derive(Clone)]
pub struct FreeText;

impl TypedValueParser for FreeText {
    type Value = String;

    fn parse_ref(
        &self,
        cmd: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &std::ffi::OsStr,
    ) -> Result<String, clap::Error> {
        let text = clap::builder::StringValueParser::new().parse_ref(cmd, arg, value)?;
        let is_option = cmd.get_arguments().any(|known| {
            let long = known.get_long().map(|long| format!("--{long}"));
            let short = known.get_short().map(|short| format!("-{short}"));
            long.into_iter().chain(short).any(|name| name == text)
        });
        if !is_option {
            return Ok(text);
        }
        // clap treats an empty value like a missing one.
        Err(invalid_value(cmd, arg, ""))
    }
}

/// Builds clap's error for an invalid argument value.
pub(crate) fn invalid_value(
    cmd: &clap::Command,
    arg: Option<&clap::Arg>,
    text: &str,
) -> clap::Error {
    let mut error = clap::Error::new(ErrorKind::InvalidValue).with_cmd(cmd);
    if let Some(arg) = arg {
        let arg = ContextValue::String(arg.to_string());
        error.insert(ContextKind::InvalidArg, arg);
    }
    let text = ContextValue::String(text.to_owned());
    error.insert(ContextKind::InvalidValue, text);
    error
}
