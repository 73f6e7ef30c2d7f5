//! Rollout options, such as `--steps`, for `dgate rollout start` and commands with `--rollout`. The
//! gateway validates them and supplies the defaults.

use crate::commands::failure::Failure;
use crate::commands::http::option_or_variable;
use serde_json::{Map, Value, json};

/// The settings of a rollout.
#[derive(clap::Args)]
#[command(next_help_heading = "Rollout")]
pub(crate) struct Settings {
    /// Namespace for resources that do not specify one (default: `default`)
    #[arg(long, value_name = "NAME")]
    pub(in crate::commands) namespace: Option<String>,
    /// Increasing traffic percentages, optionally preceded by `shadow`; `hold` waits for
    /// `dgate rollout next`. The change is committed after the last step (default: 1%,10%,50%)
    #[arg(long, value_name = "STEPS", value_delimiter = ',')]
    steps: Option<Vec<String>>,
    /// Minimum time in each step (default: 5m)
    #[arg(long, value_name = "DURATION")]
    interval: Option<String>,
    /// Abort the rollout if it takes longer than this, including pauses (default: none)
    #[arg(long, value_name = "DURATION")]
    deadline: Option<String>,
    /// What keeps a client on one version: `client_ip` (default), `consumer`, `header:NAME`,
    /// `cookie:NAME` or `none`
    #[arg(long, value_name = "KEY")]
    sticky: Option<String>,
    /// Requests with this header always get the candidate
    #[arg(long, value_name = "HEADER=VALUE", value_parser = pair)]
    preview: Option<(String, String)>,
    /// Thresholds for how much worse the candidate may perform; `none` disables a check (default:
    /// `min_requests=200,error_ratio=1%,latency_p99=20%,module_limits=0`)
    #[arg(long, value_name = "NAME=VALUE", value_delimiter = ',', value_parser = pair)]
    guard: Vec<(String, String)>,
    /// What happens if the candidate fails the guard (default: rollback)
    #[arg(long, value_name = "ACTION", value_parser = ["rollback", "pause"])]
    on_failure: Option<String>,
    /// What happens if no request tries a changed resource, such as a job or an idle route
    /// (default: pause)
    #[arg(long, value_name = "ACTION", value_parser = ["pause", "accept"])]
    on_untried: Option<String>,
    /// Webhook URL, for example for Slack, that receives a POST on each state change;
    /// `${secret:NAME}` reads a secret in the namespace (default: the `DGATE_NOTIFY_URL` variable)
    #[arg(long, value_name = "URL")]
    notify: Option<String>,
    /// Key for signing webhook requests: `whsec_…` or `${secret:NAME}` (default: the
    /// `DGATE_NOTIFY_SECRET` variable)
    #[arg(long, value_name = "KEY")]
    notify_secret: Option<String>,
    /// Follow the rollout until it ends, like `dgate rollout watch`
    #[arg(long)]
    pub(super) watch: bool,
}

fn pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

impl Settings {
    /// Converts the options to Admin API fields. Unset options are null.
    pub(super) fn to_json(&self, message: Option<&str>) -> Result<Value, Failure> {
        let mut fields = self.fields(message);
        fields["notify"] = self.notify()?.into();
        Ok(fields)
    }

    /// The settings without the webhook.
    fn fields(&self, message: Option<&str>) -> Value {
        let limit = |(name, value): &(String, String)| {
            let number = value.parse::<u64>();
            (name.clone(), number.map_or(json!(value), Value::from))
        };
        let guard: Map<_, _> = self.guard.iter().map(limit).collect();
        let preview = self.preview.as_ref();
        json!({
            "namespace": self.namespace,
            "steps": self.steps,
            "interval": self.interval,
            "deadline": self.deadline.as_ref().filter(|time| *time != "none"),
            "sticky": self.sticky,
            "preview": preview.map(|(header, value)| json!({"header": header, "value": value})),
            "guard": (!guard.is_empty()).then_some(guard),
            "on_failure": self.on_failure,
            "on_untried": self.on_untried,
            "message": message,
        })
    }

    /// Returns the webhook settings. The environment is read here rather than by clap, so that the
    /// variables do not count as options of a plain `apply`.
    fn notify(&self) -> Result<Option<Value>, Failure> {
        let secret = option_or_variable(self.notify_secret.as_deref(), "DGATE_NOTIFY_SECRET")?;
        let Some(url) = option_or_variable(self.notify.as_deref(), "DGATE_NOTIFY_URL")? else {
            // The gateway reports the missing URL.
            return Ok(self.notify_secret.is_some().then(|| json!({"url": ""})));
        };
        Ok(Some(match secret {
            Some(secret) => json!({"url": url, "secret": secret}),
            None => json!({"url": url}),
        }))
    }

    /// Fails if any rollout option is set. Used when `--rollout` is absent.
    pub(in crate::commands) fn require_none(&self, operation: &str) -> Result<(), Failure> {
        let Some(option) = self.first_set_option() else {
            return Ok(());
        };
        let cause = format!("{option} needs --rollout");
        Err(Failure::usage(operation, cause, "nothing was changed"))
    }

    /// Returns the name of an option that is set, such as `--steps`.
    fn first_set_option(&self) -> Option<String> {
        let rollout_option = self.first_option_except_namespace();
        rollout_option.or_else(|| self.namespace.as_ref().map(|_| "--namespace".to_owned()))
    }

    /// Like `first_set_option`, but ignores `--namespace`, which some commands also use without a
    /// rollout.
    pub(in crate::commands) fn first_option_except_namespace(&self) -> Option<String> {
        if self.watch {
            return Some("--watch".to_owned());
        }
        if self.notify.is_some() || self.notify_secret.is_some() {
            return Some("--notify".to_owned());
        }
        let fields = self.fields(None);
        let (name, _) = fields
            .as_object()?
            .iter()
            .find(|(name, value)| *name != "namespace" && !value.is_null())?;
        Some(format!("--{}", name.replace('_', "-")))
    }
}
