//! The layout of `dgate --help`: the commands in groups by task, and examples at the end.

use clap::Command;
use std::fmt::Write;

/// Each heading with its commands. A build without some features lacks some of the commands.
const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Run a gateway",
        &["serve", "reload", "settings", "healthcheck"],
    ),
    (
        "Set up routes, services and authentication",
        &[
            "list",
            "get",
            "put",
            "patch",
            "delete",
            "plugin",
            "credential",
        ],
    ),
    ("Write functions", &["dev", "module", "deploy"]),
    (
        "Keep the configuration in files",
        &["export", "check", "diff", "apply", "import", "schema"],
    ),
    (
        "Try and undo changes",
        &["rollout", "revisions", "undo", "rollback"],
    ),
    (
        "Monitor and troubleshoot",
        &[
            "status", "logs", "trace", "explain", "access", "stats", "budgets", "usage",
        ],
    ),
    (
        "Maintain a gateway",
        &[
            "drain",
            "backup",
            "restore",
            "certificate",
            "cache",
            "cluster",
            "storage",
        ],
    ),
    ("Get help", &["completions", "man"]),
];

const EXAMPLES: &str = "  # Serve the application on port 3000 at https://localhost:8443, as the route and service `app`
  dgate serve --domain localhost:8443 --upstream 3000

  # Limit each client to 100 requests per minute
  dgate plugin add route app rate-limit limit=100 window=1m

  # Move to another port, for a few clients first
  dgate patch service app urls=127.0.0.1:3001 --rollout";

/// Sets a help template that groups the subcommands under headings.
pub(super) fn with_groups(program: Command) -> Command {
    let style = *program.get_styles().get_header();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    let mut current_heading = "";
    // clap cannot group subcommands, so insert the headings into its rendered list.
    let list = ordered_list(&program).render_help();
    let styled = list.ansi().to_string();
    for (line, styled_line) in list.to_string().lines().zip(styled.lines()) {
        if let Some(heading) = find_heading(line)
            && heading != current_heading
        {
            let _ = writeln!(template, "\n{style}{heading}:{style:#}");
            current_heading = heading;
        }
        let _ = writeln!(template, "{styled_line}");
    }
    let _ = write!(
        template,
        "\n{style}Options:{style:#}\n{{options}}\n\n{style}Examples:{style:#}\n{EXAMPLES}"
    );
    program.help_template(template)
}

/// Builds a dummy command that renders only the subcommand list, in group order.
fn ordered_list(program: &Command) -> Command {
    let names = GROUPS.iter().flat_map(|(_, names)| names.iter());
    let commands = names.filter_map(|name| {
        let about = program.find_subcommand(name)?.get_about()?;
        Some(Command::new(*name).about(about.clone()))
    });
    Command::new("dgate")
        .max_term_width(100)
        .help_template("{subcommands}")
        .subcommands(commands)
}

/// Returns the group heading for the command on a rendered help line, or `None` for a continuation
/// line.
fn find_heading(line: &str) -> Option<&'static str> {
    let name = line.strip_prefix("  ")?.split(' ').next()?;
    let (heading, _) = GROUPS.iter().find(|(_, names)| names.contains(&name))?;
    Some(heading)
}
