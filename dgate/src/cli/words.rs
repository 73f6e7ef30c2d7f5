//! Free text as the value of an option. It may start with a hyphen, as a list item does.

use clap::builder::TypedValueParser;
use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Accepts any text except the name of an option. In that case, the text was probably forgotten, and the option would
/// be lost.
#[derive(Clone)]
pub(super) struct Words;

impl TypedValueParser for Words {
    type Value = String;

    fn parse_ref(
        &self,
        cmd: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &std::ffi::OsStr,
    ) -> Result<String, clap::Error> {
        let text = clap::builder::StringValueParser::new().parse_ref(cmd, arg, value)?;
        let is_option = cmd.get_arguments().any(|known| {
            let long = known
                .get_long()
                .is_some_and(|long| text == format!("--{long}"));
            long || known
                .get_short()
                .is_some_and(|short| text == format!("-{short}"))
        });
        if !is_option {
            return Ok(text);
        }
        let mut error = clap::Error::new(ErrorKind::InvalidValue).with_cmd(cmd);
        if let Some(arg) = arg {
            let arg = ContextValue::String(arg.to_string());
            error.insert(ContextKind::InvalidArg, arg);
        }
        // clap treats an empty value like a missing one.
        let missing = ContextValue::String(String::new());
        error.insert(ContextKind::InvalidValue, missing);
        Err(error)
    }
}
