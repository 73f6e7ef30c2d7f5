//! Tips for common command-line mistakes, such as using another tool's options. They replace clap's
//! suggestions, which are based only on similar spelling.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};
use dgate_model::config::nearest;
use dgate_model::resource::Kind;

/// Adds a tip to an argument parsing error if it matches a known mistake.
pub(super) fn with_tip(mut error: Error, program: &Command) -> Error {
    let name = std::env::args_os().nth(1).unwrap_or_default();
    let found = match program.find_subcommand(&name) {
        Some(command) => tip(&error, command),
        None => name.to_str().and_then(unknown_command_tip),
    };
    if let Some(tip) = found {
        // The usage line would contain the similar option too.
        if error.remove(ContextKind::SuggestedArg).is_some() {
            error.remove(ContextKind::Usage);
        }
        error.remove(ContextKind::SuggestedValue);
        error.remove(ContextKind::SuggestedSubcommand);
        let tips = ContextValue::StyledStrs(vec![tip.into()]);
        error.insert(ContextKind::Suggested, tips);
    }
    error
}

/// The tip for a command name that other gateways use.
fn unknown_command_tip(name: &str) -> Option<String> {
    if let Some(kind) = Kind::parse(name) {
        return Some(format!(
            "the verb comes first: `dgate list {}`, `dgate get {kind} NAME` or `dgate put {kind} NAME FIELD=VALUE`",
            kind.plural()
        ));
    }
    let tip = match name {
        "run" | "start" | "up" => "`dgate serve` runs the gateway",
        "stop" | "quit" | "down" => {
            "press Ctrl+C, or send SIGTERM to `dgate serve`, for a graceful shutdown"
        }
        "restart" => "`dgate reload` applies a changed configuration file without a restart",
        "validate" | "lint" => "`dgate check FILE` validates a configuration",
        "config" | "dump" => {
            "`dgate settings` shows the server settings, and `dgate export` prints the resources"
        }
        "create" | "add" => "`dgate put KIND NAME FIELD=VALUE` creates or replaces a resource",
        "update" | "edit" | "set" => {
            "`dgate patch KIND NAME FIELD=VALUE` changes some fields of a resource"
        }
        "version" | "-v" => "`dgate --version` prints the version",
        "health" | "ping" | "info" => "`dgate status` shows the gateway's health and problems",
        "metrics" => {
            "`dgate stats` shows counters, and the Admin API serves Prometheus metrics at /metrics"
        }
        "tail" => "`dgate logs --follow` streams the log",
        "top" => "`dgate logs --top client` shows who sends the most requests",
        "test" | "-t" => {
            "`dgate check FILE` validates a configuration, and `dgate module test` runs module tests"
        }
        "init" | "new" => {
            "`dgate serve` needs no configuration, and `dgate module new NAME` creates a module"
        }
        "revert" | "undrain" => {
            "`dgate undo REVISION` reverts a change, and `dgate revisions` lists the numbers"
        }
        "sync" => "`dgate apply -f FILE` applies the resources in a file",
        _ => return None,
    };
    Some(tip.to_owned())
}

fn tip(error: &Error, command: &Command) -> Option<String> {
    let argument = error
        .get(ContextKind::InvalidArg)
        .or(error.get(ContextKind::InvalidSubcommand))?
        .to_string();
    let tip = match (error.kind(), command.get_name(), argument.as_str()) {
        (ErrorKind::UnknownArgument, ..) => return unknown_argument_tip(command, &argument),
        (ErrorKind::MissingRequiredArgument, "serve", _) => {
            "a site needs both flags at every start, even after a restore: dgate serve --domain localhost:8443 --upstream 3000"
        }
        (ErrorKind::InvalidSubcommand, "rollout", "undo" | "rollback" | "revert") => {
            "`dgate rollout abort` ends a rollout in progress. `dgate undo REVISION` reverts a completed one, and `dgate rollout list` shows its revision"
        }
        (ErrorKind::InvalidSubcommand, "rollout", "cancel" | "stop") => {
            "`dgate rollout abort` ends a rollout, and `dgate rollout pause` holds it"
        }
        (ErrorKind::InvalidSubcommand, "plugin", "list" | "ls" | "get" | "show") => {
            "`dgate list plugins` lists the available plugins, and `dgate get route NAME` shows a route's plugins"
        }
        (ErrorKind::InvalidSubcommand, "plugin", "enable" | "disable" | "install") => {
            "use `dgate plugin add route NAME PLUGIN` or `dgate plugin remove route NAME PLUGIN`"
        }
        (ErrorKind::InvalidSubcommand, "module", "list" | "ls") => {
            "`dgate list modules` lists a gateway's modules"
        }
        (ErrorKind::MissingRequiredArgument, "get", _) => {
            "`dgate get KIND NAME` shows one resource, and `dgate list KIND` lists them"
        }
        (ErrorKind::MissingRequiredArgument, "list", _) => {
            "specify a kind, as in `dgate list routes`; `dgate list kinds` shows them all"
        }
        (ErrorKind::MissingRequiredArgument, "undo" | "rollback", _) => {
            "`dgate revisions` lists the revision numbers"
        }
        (ErrorKind::MissingRequiredArgument, "drain", _) => {
            "specify a service and one of its endpoints, which `dgate get service NAME` shows"
        }
        (ErrorKind::InvalidValue, "logs", "--lines <COUNT>") => {
            "give a number, as in `--tail 20`, or use --follow to stream new lines"
        }
        (ErrorKind::InvalidValue, name, "<KIND>") => return unknown_kind_tip(error, name),
        (ErrorKind::ValueValidation, "list", "--limit <COUNT>") => {
            "-n is short for --limit; select a namespace with `--namespace NAME`"
        }
        (ErrorKind::InvalidValue, _, "--output <FORM>") => {
            let value = error.get(ContextKind::InvalidValue)?.to_string();
            let is_path = value.contains(['.', '/']);
            return is_path.then(|| {
                format!("-o selects the format; to write a file, end the command with `> {value}`")
            });
        }
        _ => return None,
    };
    Some(tip.to_owned())
}

fn unknown_kind_tip(error: &Error, command: &str) -> Option<String> {
    let value = error.get(ContextKind::InvalidValue)?.to_string();
    let has_tip = error
        .get(ContextKind::SuggestedValue)
        .or(error.get(ContextKind::Suggested))
        .is_some();
    let tip = match value.trim_end_matches('s') {
        "upstream" | "backend" | "endpoint" | "target" => {
            "upstream endpoints are the `urls` of a service: `dgate list services`"
        }
        "user" | "client" | "key" | "credential" => {
            "API users are consumers: `dgate list consumers`, and `dgate credential list NAME` for their keys"
        }
        "function" | "worker" => "functions are modules: `dgate list modules`",
        "certificate" | "cert" => "use `dgate certificate list`",
        "revision" => "use `dgate revisions`",
        "rollout" => "use `dgate rollout list`",
        "node" => "use `dgate cluster status`",
        "all" => "`dgate export` prints all resources",
        _ if has_tip => return None,
        _ if command == "plugin" => {
            "the kind and the name of a resource come first: dgate plugin add route orders cors"
        }
        _ if command == "list" => return None,
        _ => {
            return Some(format!(
                "the kind comes before the name, as in `dgate {command} route {value}`"
            ));
        }
    };
    Some(tip.to_owned())
}

/// The tip for a resource's field that is written as an option, such as `put route a --path /a`.
fn field_tip(option: &str) -> Option<String> {
    let kind = Kind::parse(std::env::args_os().nth(2)?.to_str()?)?;
    let schema = kind.schema();
    let fields = schema["properties"].as_object()?.keys().map(String::as_str);
    let field = nearest(&option.replace('-', "_"), fields)?;
    Some(format!(
        "fields are not options: write {field}=VALUE; `dgate get kind {kind}` lists them"
    ))
}

/// The long options of a command and its subcommands.
fn options(command: &Command) -> impl Iterator<Item = &str> {
    let commands = std::iter::once(command).chain(command.get_subcommands());
    commands
        .flat_map(Command::get_arguments)
        .filter_map(clap::Arg::get_long)
}

fn unknown_argument_tip(command: &Command, argument: &str) -> Option<String> {
    let has_namespace_option = command
        .get_arguments()
        .any(|known| known.get_long() == Some("namespace") && !known.is_hide_set());
    let tip = match (command.get_name(), argument) {
        ("serve", "--admin") => {
            "set the address of the Admin API with admin.listen in the configuration file, or run `DGATE_ADMIN__LISTEN=127.0.0.1:9081 dgate serve`"
        }
        ("serve", "--listen" | "--port" | "-p") => {
            "set the address of the proxy with proxy.listen in the configuration file, or run `DGATE_PROXY__LISTEN=127.0.0.1:8081 dgate serve`"
        }
        (_, "-n") if has_namespace_option => "select a namespace with `--namespace NAME`",
        ("get" | "put" | "patch" | "delete" | "plugin", "-n" | "--namespace") => {
            "the namespace is part of the key: write NAMESPACE/NAME, such as shop/orders"
        }
        (name @ ("apply" | "diff"), file) if !file.starts_with('-') => {
            return Some(format!("specify a file with -f: dgate {name} -f {file}"));
        }
        ("serve", "-f" | "--file") => "specify the configuration file with -c: dgate serve -c FILE",
        ("serve", "-d" | "--daemon" | "--detach") => {
            "the gateway runs in the foreground: use systemd or a container to run it in the background"
        }
        ("serve", "--debug" | "--verbose" | "-v" | "--log-level") => {
            "set log.level in the configuration file, or run `DGATE_LOG__LEVEL=debug dgate serve`"
        }
        ("check", "-f" | "--file") => "pass the file as a positional argument: dgate check FILE",
        ("explain", "-X" | "--request" | "--method") => {
            "the method comes before the URL: dgate explain POST URL"
        }
        ("list" | "get", "-A" | "--all" | "--all-namespaces") => {
            "`dgate list KIND` covers all namespaces by default"
        }
        ("delete", "--force" | "-f" | "--yes" | "-y") => {
            "`dgate delete KIND NAME` asks for no confirmation; --cascade also deletes the contents of a namespace or collection"
        }
        ("logs", "--errors" | "--error" | "--failed") => {
            "use `--status 5xx` for failed requests, or `--level warn` for warnings and errors"
        }
        ("logs", "--slow") => "use `--min-latency 1s`",
        ("logs", "--ip") => "use `--client ADDRESS`",
        ("logs", "--grep" | "--search" | "--filter") => {
            "use a filter such as --path, or a pipe: dgate logs --since 1h | grep TEXT"
        }
        ("logs", "--watch" | "-w") => "--follow streams new lines",
        (name @ ("status" | "stats" | "list" | "get"), "--watch" | "-w" | "--follow") => {
            return Some(format!("to repeat the command, run `watch dgate {name} …`"));
        }
        (_, "--json" | "--yaml") if options(command).any(|option| option == "output") => {
            return Some(format!("use `-o {}`", argument.trim_start_matches('-')));
        }
        (name, word) if !word.starts_with('-') => return extra_word_tip(name, word),
        (name @ ("put" | "patch" | "plugin"), _) => {
            let option = argument.strip_prefix("--")?;
            // For a misspelt option, clap's own tip is right.
            let is_misspelt = nearest(option, options(command)).is_some();
            let fallback = || "fields are not options: write FIELD=VALUE, without `--`".to_owned();
            let field = if name == "plugin" {
                None
            } else {
                field_tip(option)
            };
            return field.or_else(|| (!is_misspelt).then(fallback));
        }
        ("status" | "stats" | "list" | "get" | "apply", "--url" | "--server" | "--host") => {
            "`--admin URL` or DGATE_ADMIN_API selects the gateway"
        }
        _ => return None,
    };
    Some(tip.to_owned())
}

/// The tip for a positional argument that the command does not take.
fn extra_word_tip(command: &str, word: &str) -> Option<String> {
    Some(match command {
"serve" => format!("specify the configuration file with -c: dgate serve -c {word}"),
"export" => "to write a file, redirect the output: dgate export > FILE".to_owned(),
"logs" | "trace" => format!("filters are options: dgate {command} --route NAME, or --service NAME"),
"list" => format!("`dgate get KIND {word}` shows one resource, and `--namespace {word}` filters the list"),
"status" | "stats" => "`dgate stats` lists every route and service, and `dgate logs --route NAME` shows one route's requests".to_owned(),
"get" | "delete" => "specify one resource at a time, as NAME or NAMESPACE/NAME".to_owned(),
_ => return None,
})
}
