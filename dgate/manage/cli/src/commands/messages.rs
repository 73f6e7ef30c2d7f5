//! `dgate patch documents` and `dgate delete documents` with `--collection` and `--state`, which
//! replay or delete the messages of a queue, one request at a time.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::failure::Failure;
use super::pages::pages;
use super::rollout::RolloutFlag;
use super::table::cell_text;
use super::{Client, WriteOptions, progress};
use dgate_api::endpoints::{DELETE_RESOURCE, LIST_RESOURCES, PATCH_RESOURCE};
use dgate_api::messages::ListQuery;
use dgate_model::resource::Kind;
use dgate_model::resource::queue::MessageState;

pub(super) fn state_parser() -> impl TypedValueParser<Value = MessageState> {
    PossibleValuesParser::new(["ready", "delayed", "dead"])
        .try_map(|name| serde_json::from_value::<MessageState>(name.into()))
}

/// The name of a state, as in `--state`.
pub(super) fn state_name(state: MessageState) -> String {
    cell_text(&json!(state))
}

/// Shows `--namespace`, which [`RolloutFlag`] declares and hides, as an option of the selection.
pub(super) fn namespace_option(option: clap::Arg) -> clap::Arg {
    option
        .hide(false)
        .help("Namespace of --collection (default: `default`)")
        .help_heading("Queues")
}

/// The options that select messages instead of a KEY. Both are required, so that a forgotten option
/// never selects more.
#[derive(clap::Args)]
pub(super) struct SelectionOptions {
    /// Instead of one KEY, select the messages in this queue that have --state
    #[arg(long, value_name = "NAME", requires = "state", help_heading = "Queues")]
    collection: Option<String>,
    /// State of the messages to select in --collection
    #[arg(long, value_name = "STATE", value_parser = state_parser(), requires = "collection", help_heading = "Queues")]
    state: Option<MessageState>,
}

impl SelectionOptions {
    /// Returns the selection, or `None` if the command is about one resource.
    pub(super) fn selection<'a>(
        &'a self,
        kind: Kind,
        rollout: &'a RolloutFlag,
    ) -> Result<Option<Selection<'a>>, Failure> {
        let (Some(queue), Some(state)) = (&self.collection, self.state) else {
            return Ok(None);
        };
        if kind != Kind::Document {
            let cause = format!("{} do not belong to a collection", kind.plural());
            let hint = "the messages of a queue have the kind `documents`";
            return Err(Failure::usage("--collection", cause, hint));
        }
        let namespace = rollout.only_namespace("--collection")?;
        Ok(Some(Selection {
            namespace: namespace.unwrap_or("default"),
            queue,
            state,
        }))
    }
}

/// The messages of one queue that have one state.
pub(super) struct Selection<'a> {
    namespace: &'a str,
    queue: &'a str,
    state: MessageState,
}

/// What happens to each selected message.
pub(super) enum MessageChange {
    Patch(Value),
    Delete,
}

#[derive(Deserialize)]
struct ListedMessage {
    id: String,
    revision: u64,
}

impl Selection<'_> {
    /// Changes each message unless it has changed since it was listed. The list is read once, before
    /// the first change, so the command ends even if replayed messages fail again.
    pub(super) fn change(
        &self,
        change: &MessageChange,
        options: &WriteOptions,
        client: &Client,
    ) -> Result<(), Failure> {
        let (command, verb, body) = match change {
            MessageChange::Patch(patch) => ("patch", "update", Some(patch.to_string())),
            MessageChange::Delete => ("delete", "delete", None),
        };
        let operation = format!("{command} documents");
        let api = client.connection.open()?;
        let query = ListQuery {
            namespace: Some(self.namespace.to_owned()),
            collection: Some(self.queue.to_owned()),
            state: Some(self.state),
            ..ListQuery::default()
        };
        let list = LIST_RESOURCES.line(&[Kind::Document.singular()], &query);
        let messages: Vec<ListedMessage> = pages(&api, &list, None, &operation)?;
        let mut changed = 0;
        progress::during(&operation, "", || {
            for (index, ListedMessage { id, revision }) in messages.iter().enumerate() {
                progress::report(&format!("{index} of {} messages", messages.len()));
                let path = [Kind::Document.singular(), self.namespace, self.queue, id];
                let line = match change {
                    MessageChange::Patch(_) => PATCH_RESOURCE.line_with_path(&path),
                    MessageChange::Delete => DELETE_RESOURCE.line_with_path(&path),
                };
                let response = api.call_text(&options.add_to(line), body.clone(), Some(*revision));
                let result = match response {
                    Ok(response) if response.status == StatusCode::PRECONDITION_FAILED => continue,
                    Ok(response) => {
                        let operation = format!("{command} document {}", path[1..].join("/"));
                        response.or_fail(&operation, "this message was not changed")
                    }
                    Err(failure) => Err(failure),
                };
                match result {
                    Ok(_) => changed += 1,
                    Err(failure) if changed == 0 || options.dry_run => return Err(failure),
                    Err(failure) => {
                        let hint = format!("already {verb}d {}", self.describe(changed));
                        return Err(failure.with_second_hint(&hint));
                    }
                }
            }
            Ok(())
        })?;
        self.report(verb, changed, messages.len() - changed, options, client)
    }

    /// For example, `3 dead messages in shop/jobs`.
    fn describe(&self, count: usize) -> String {
        let state = state_name(self.state);
        let noun = if count == 1 { "message" } else { "messages" };
        format!(
            "{count} {state} {noun} in {}/{}",
            self.namespace, self.queue
        )
    }

    fn report(
        &self,
        verb: &str,
        changed: usize,
        skipped: usize,
        options: &WriteOptions,
        client: &Client,
    ) -> Result<(), Failure> {
        let result =
            json!({"op": verb, "changed": changed, "skipped": skipped, "dry_run": options.dry_run});
        let mut messages = self.describe(changed);
        if skipped > 0 {
            messages += &format!(", skipping {skipped} that changed meanwhile");
        }
        if options.dry_run {
            let text = format!("would {verb} {messages}\nnothing was changed: this is a dry run\n");
            return Ok(client.output.show(&result, |_| text)?);
        }
        let text = format!("{verb}d {messages}\n");
        Ok(client.output.show_change(&result, |_| text)?)
    }
}
