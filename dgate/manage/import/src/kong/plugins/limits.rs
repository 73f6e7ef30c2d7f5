//! Translates Kong's rate limiting and request size limiting plugins.

use super::PluginTranslator;
use dgate_core::units::Duration;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const DAY: i64 = 86_400;
const MONTH: i64 = 30 * DAY;
const WINDOWS: [(&str, i64); 6] = [
    ("second", 1),
    ("minute", 60),
    ("hour", 3600),
    ("day", DAY),
    ("month", MONTH),
    ("year", 365 * DAY),
];

/// A parsed rate limit. Its plugin entries are built later, because they depend on the route and on
/// consumer overrides.
#[derive(Clone)]
pub(crate) struct Limit {
    /// The request limit for each window, keyed by window length in seconds.
    pub(crate) windows: BTreeMap<i64, Value>,
    pub(crate) is_by_service: bool,
    pub(crate) hides_headers: bool,
    /// The fields that all windows share.
    settings: Value,
}

impl Limit {
    /// Returns a limit that is effectively unlimited for this window.
    pub(crate) fn unlimited(seconds: i64) -> Value {
        json!(seconds.min(1000) * 1_000_000)
    }

    pub(crate) fn is_by_consumer(&self) -> bool {
        self.settings["by"] == "consumer"
    }

    pub(crate) fn config(&self, seconds: i64, amount: &Value, has_auth: bool) -> Value {
        let mut config = self.settings.clone();
        config["limit"] = amount.as_i64().map_or(amount.clone(), |number| {
            json!(number.min(seconds.saturating_mul(1_000_000)))
        });
        // A `window` would admit up to twice the limit in a day or month, and would record no
        // usage.
        match seconds {
            DAY => config["period"] = json!("day"),
            MONTH => config["period"] = json!("month"),
            _ => config["window"] = json!(duration(seconds)),
        }
        if config.get("period").is_some() && config.get("scope").is_none() {
            config["scope"] = json!("node");
        }
        // Without a consumer, Kong limits by IP address.
        if self.is_by_consumer()
            && !has_auth
            && let Some(fields) = config.as_object_mut()
        {
            fields.remove("by");
        }
        config
    }
}

pub(crate) fn duration(seconds: i64) -> String {
    Duration::from_secs(seconds.unsigned_abs()).to_string()
}

pub(super) fn rate(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields(
        "second minute hour day month year limit_by header_name path policy fault_tolerant hide_client_headers error_code \
        error_message sync_rate redis redis_host redis_port redis_password redis_username redis_ssl redis_ssl_verify \
        redis_server_name redis_timeout redis_database",
    );
    let mut windows = BTreeMap::new();
    for (field, seconds) in WINDOWS {
        windows.extend(
            translator
                .config
                .amount(field)?
                .map(|amount| (seconds, amount)),
        );
    }
    set_limit(translator, windows, "limit_by", "policy")
}

pub(super) fn advanced_rate(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields(
        "limit window_size window_type identifier header_name path strategy namespace sync_rate redis dictionary_name \
        lock_dictionary_name hide_client_headers retry_after_jitter_max disable_penalty error_code error_message \
        enforce_consumer_groups",
    );
    if translator.config.flag("enforce_consumer_groups", false)? {
        translator.fail_closed(
            "enforce_consumer_groups",
            "`enforce_consumer_groups` cannot be translated",
        );
    }
    let sizes = translator.config.numbers("window_size")?;
    let amounts = translator.config.numbers("limit")?;
    if sizes.len() != amounts.len() || sizes.iter().any(|seconds| *seconds <= 0) {
        return Err(translator.config.error(
            "window_size",
            "must have a positive number for each `limit`",
        ));
    }
    if sizes.contains(&MONTH) {
        translator.note(
            "window_size",
            "the window of 30 days becomes a calendar month",
        );
    }
    let windows = sizes.into_iter().zip(amounts.into_iter().map(Value::from));
    set_limit(translator, windows.collect(), "identifier", "strategy")
}

fn set_limit(
    translator: &mut PluginTranslator,
    windows: BTreeMap<i64, Value>,
    key_field: &str,
    store_field: &str,
) -> Result<(), String> {
    let config = translator.config;
    let is_positive = |amount: &Value| amount.as_i64().is_none_or(|number| number > 0);
    if windows.is_empty() || !windows.values().all(is_positive) {
        return Err(config.error(
            "config",
            &format!(
                "of `{}` needs limits above 0, such as `minute: 60`",
                translator.name
            ),
        ));
    }
    for seconds in windows
        .keys()
        .filter(|seconds| **seconds > DAY && **seconds != MONTH)
    {
        let detail = format!(
            "the limit for {} refills continuously, so it can admit twice as many requests: for a quota, use `period: month`",
            duration(*seconds)
        );
        translator.note("config", &detail);
    }
    let mut settings = json!({});
    let key = config.string(key_field)?.unwrap_or("consumer");
    match key {
        "ip" => {}
        "consumer" => settings["by"] = json!("consumer"),
        "credential" => {
            settings["by"] = json!("consumer");
            translator.note(key_field, "a consumer's credentials share one counter");
        }
        "service" => settings["by"] = json!("global"),
        "header" => {
            settings["by"] = json!(format!("header:{}", config.required_string("header_name")?))
        }
        _ => translator.fail_closed(
            key_field,
            &format!("`{key_field}: {key}` cannot be translated"),
        ),
    }
    if matches!(config.string(store_field)?, Some("cluster" | "redis")) {
        settings["scope"] = json!("cluster");
    }
    if let Some(status) = config.number("error_code")?.filter(|status| *status != 429) {
        settings["status"] = json!(status);
    }
    let hides_headers = config.flag("hide_client_headers", false)?;
    if !hides_headers {
        settings["legacy_headers"] = json!(true);
    }
    let is_by_service = key == "service";
    translator.out.limit = Some(Limit {
        windows,
        is_by_service,
        hides_headers,
        settings,
    });
    Ok(())
}

pub(super) fn request_size(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("allowed_payload_size size_unit require_content_length");
    let unit = match translator
        .config
        .string("size_unit")?
        .unwrap_or("megabytes")
    {
        "megabytes" => "MiB",
        "kilobytes" => "KiB",
        "bytes" => "B",
        _ => {
            return Err(translator
                .config
                .error("size_unit", "must be `megabytes`, `kilobytes` or `bytes`"));
        }
    };
    let size = translator.config.with_unit("allowed_payload_size", unit)?;
    let mut config = json!({"max_body_bytes": size.unwrap_or(format!("128{unit}"))});
    if translator.config.flag("require_content_length", false)? {
        config["require_content_length"] = json!(true);
    }
    translator.add("request-size-limit", config);
    Ok(())
}
