//! Reports command-line usage errors as JSON when `--output json` is given.

use crate::commands::Failure;

/// Prints a clap error or help text, and exits.
pub fn exit(error: &clap::Error) -> ! {
    if error.use_stderr() && requests_json() {
        let text = error.to_string();
        let cause = text.split("\n\n").next().unwrap_or_default();
        let words: Vec<_> = cause.split_whitespace().skip(1).collect();
        let hint = "`dgate help COMMAND` shows the options of a command";
        Failure::usage("usage", words.join(" "), hint).print_json();
    }
    error.exit()
}

/// Scans the raw arguments for `--output json`, because clap provides no parsed values after an
/// error.
fn requests_json() -> bool {
    let args: Vec<_> = std::env::args_os().take_while(|arg| arg != "--").collect();
    let is_pair = |pair: &[std::ffi::OsString]| matches!(pair, [name, value] if (name == "-o" || name == "--output") && value == "json");
    let joined = ["-ojson", "-o=json", "--output=json"];
    args.windows(2).any(is_pair) || args.iter().any(|arg| joined.iter().any(|text| arg == text))
}
