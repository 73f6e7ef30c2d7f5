//! `dgate credential list`, `add` and `remove`: manage a consumer's individual credentials.

use http::StatusCode;
use serde_json::{Value, json};

use super::failure::Failure;
use super::output::note;
use super::received::{WithRawJson, json_list, parse};
use super::table::{listing, optional_time, time};
use super::target::Target;
use super::write_response::{query, show_dry_run, warn};
use super::{Client, WriteOptions, fields};
use dgate_api::endpoints::{ADD_CREDENTIAL, LIST_CREDENTIALS, REMOVE_CREDENTIAL};
use dgate_api::messages::{CREDENTIAL_TYPES, CredentialQuery, Page, StoredCredential};
use dgate_model::config::credentials::warning;
use dgate_model::resource::{Consumer, Kind};

/// The commands under `dgate credential`.
#[derive(clap::Subcommand)]
pub enum Credential {
    /// List a consumer's credentials, without their secrets
    #[command(alias = "ls")]
    List(List),
    /// Add a credential to a consumer, and keep the others
    ///
    /// A consumer is a user or application that authenticates. Create it first: dgate put consumer
    /// ann
    ///
    /// For example: dgate credential add ann expires_at=2030-01-31T12:00:00Z
    ///
    /// Without `key`, `basic`, `jwt` or `hmac`, the gateway generates an API key. It is printed
    /// once and cannot be read again.
    #[command(alias = "create")]
    Add(Add),
    /// Remove a credential from a consumer, and keep the others
    #[command(aliases = ["rm", "delete"])]
    Remove(Remove),
}

/// Arguments of `dgate credential list`.
#[derive(clap::Args)]
pub struct List {
    #[command(flatten)]
    owner: ConsumerName,
    #[command(flatten)]
    client: Client,
}

/// Arguments of `dgate credential add`.
#[derive(clap::Args)]
pub struct Add {
    #[command(flatten)]
    owner: ConsumerName,
    /// Credential fields, in `dgate put` syntax: `basic.username=ann basic.password=@FILE`
    #[arg(value_name = "FIELD=VALUE")]
    fields: Vec<String>,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    client: Client,
}

/// Arguments of `dgate credential remove`.
#[derive(clap::Args)]
pub struct Remove {
    #[command(flatten)]
    owner: ConsumerName,
    /// Credential ID, as shown by `dgate credential list`
    #[arg(value_name = "ID")]
    id: String,
    /// Credential type, required if credentials of two types share the ID
    #[arg(long = "type", value_name = "TYPE", value_parser = CREDENTIAL_TYPES)]
    kind: Option<String>,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    client: Client,
}

/// The consumer of the credentials.
#[derive(clap::Args)]
struct ConsumerName {
    /// namespace/name, or a name in the `default` namespace
    #[arg(value_name = "CONSUMER")]
    consumer: String,
}

impl ConsumerName {
    fn target(&self) -> Result<Target, Failure> {
        Target::parse(Kind::Consumer, &self.consumer)
    }
}

impl Credential {
    pub(super) fn run(&self) -> Result<(), Failure> {
        match self {
            Self::List(list) => list.run(),
            Self::Add(add) => add.run(),
            Self::Remove(remove) => remove.run(),
        }
    }
}

const CONSUMERS_HINT: &str = "`dgate list consumers` shows the consumers";
const KEY_HEADER_HINT: &str =
    "clients send it in the header `apikey: KEY`, unless `key-auth` has other `key_names` or `in`";

impl List {
    fn run(&self) -> Result<(), Failure> {
        let target = self.owner.target()?;
        let line = LIST_CREDENTIALS.line_with_path(&target.segments());
        let response = self.client.connection.open()?.call(&line, None)?;
        let page = response.read::<Page<_>>(&format!("credentials of {target}"), CONSUMERS_HINT)?;
        let items = &page.items;
        let output = &self.client.output;
        if items.is_empty() && output.is_human_readable() {
            note(&format!("{target} has no credentials"));
        }
        Ok(output.show(&json_list(items), |_| table(items))?)
    }
}

fn table(credentials: &[WithRawJson<StoredCredential>]) -> String {
    let head = ["id", "type", "created", "expires", "last used"];
    listing(&head, credentials, |item| {
        vec![
            item.id.clone(),
            item.r#type.clone(),
            time(&item.created_at),
            optional_time(item.expires_at.as_deref()),
            optional_time(item.last_used_at.as_deref()),
        ]
    })
}

impl Add {
    fn run(&self) -> Result<(), Failure> {
        let target = self.owner.target()?;
        let operation = format!("add a credential to {target}");
        let mut body = json!({});
        fields::set(&mut body, &self.fields, &Consumer::new_credential_schema())?;
        strip_line_breaks(&mut body, &self.fields);
        warn_of_likely_mistakes(&body);
        let mut body_fields = body.as_object().into_iter().flatten();
        if body_fields.all(|(name, _)| name == "expires_at") {
            body["generate"] = "key".into();
        }
        let api = self.client.connection.open()?;
        let line = ADD_CREDENTIAL.line(&target.segments(), &query(&self.options));
        let response = api.call(&line, Some(&body))?;
        let hint = match response.status {
            StatusCode::NOT_FOUND => format!(
                "`dgate put consumer {}` creates the consumer",
                self.owner.consumer
            ),
            _ => "nothing was changed".to_owned(),
        };
        let added = response.or_fail(&operation, &hint)?;
        if self.options.dry_run {
            return show_dry_run(&self.client.output, &added);
        }
        warn(&added);
        let output = &self.client.output;
        let StoredCredential { id, key, .. } = parse(&added)?;
        let Some(key) = key else {
            output.show_change(&added, |_| format!("added credential {id} to {target}\n"))?;
            if output.is_human_readable() && body.get("key").is_some() {
                note(KEY_HEADER_HINT);
            }
            return Ok(());
        };
        if output.is_human_readable() {
            note(&format!(
                "added credential {id} to {target}; its key is shown only now"
            ));
            note(KEY_HEADER_HINT);
        }
        // The key exists nowhere else, so it is printed with --quiet too.
        Ok(output.show(&added, |_| format!("{key}\n"))?)
    }
}

/// Warns about a key, username or password that clients could not authenticate with.
pub(super) fn warn_of_likely_mistakes(credential: &Value) {
    let fields = [
        ("key", &credential["key"]),
        ("basic.username", &credential["basic"]["username"]),
        ("basic.password", &credential["basic"]["password"]),
    ];
    for (name, value) in fields {
        if let Some(detail) = value.as_str().and_then(|text| warning(name, text)) {
            note(&format!("warning: {detail}"));
        }
    }
}

/// Strips the trailing newlines that editors and `echo` add to a key, username or password read
/// from a file. Spaces are kept, because a client that sends `$(cat FILE)` includes them too.
/// Shared secrets are left unchanged, because the peer may have read the same file.
fn strip_line_breaks(body: &mut Value, fields: &[String]) {
    for (name, _) in fields.iter().filter_map(|field| field.split_once("=@")) {
        let pointer = format!("/{}", name.replace('.', "/"));
        let Some(Value::String(text)) = body.pointer_mut(&pointer) else {
            continue;
        };
        if name == "key" || name.starts_with("basic.") {
            text.truncate(text.trim_end_matches(['\r', '\n']).len());
        } else if has_stray_trailing_whitespace(text) {
            note(&format!(
                "warning: `{name}` ends with a line break or space, which becomes part of the value: create the file with `printf %s`"
            ));
        }
    }
}

/// Whether a single-line value has trailing whitespace. Multi-line values such as PEM normally do,
/// so they are exempt.
fn has_stray_trailing_whitespace(text: &str) -> bool {
    let line = text.trim_end();
    line.len() < text.len() && !line.contains('\n')
}

impl Remove {
    fn run(&self) -> Result<(), Failure> {
        let target = self.owner.target()?;
        let id = &self.id;
        let values = [target.segments(), vec![id.as_str()]].concat();
        let query = CredentialQuery {
            r#type: self.kind.clone(),
            dry_run: self.options.dry_run,
            message: self.options.message.clone(),
        };
        let line = REMOVE_CREDENTIAL.line(&values, &query);
        let api = self.client.connection.open()?;
        let hint = format!(
            "`dgate credential list {}` shows the credentials",
            target.key()
        );
        let operation = format!("remove credential {id} from {target}");
        let response = api.call(&line, None)?;
        response.print_warnings();
        let response = response.or_fail(&operation, &hint)?;
        if self.options.dry_run {
            return show_dry_run(&self.client.output, &response);
        }
        let deleted = json!({"op": "delete", "kind": "credential", "key": target.key(), "id": id});
        let render_text = |_: &Value| format!("removed credential {id} from {target}\n");
        Ok(self.client.output.show_change(&deleted, render_text)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_line_breaks_from_files_only() {
        let with = |text: &str| json!({"key": text, "basic": {"password": text}});
        let files = ["key=@a", "basic.password=@-"].map(str::to_owned);
        for (text, wanted) in [
            ("a\n", "a"),
            ("a\r\n", "a"),
            ("a\n\n", "a"),
            (" a b \t\n", " a b \t"),
        ] {
            let mut body = with(text);
            strip_line_breaks(&mut body, &["key:=@a".to_owned()]);
            assert_eq!(body, with(text));
            strip_line_breaks(&mut body, &files);
            assert_eq!(body, with(wanted));
        }
    }
}
