//! Translates Kong's `acl`, `ip-restriction` and `request-validator` plugins.

use super::PluginTranslator;
use crate::kong::consumers::group_name;
use crate::kong::set_list;
use serde_json::{Value, json};

pub(super) fn acl(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("allow deny whitelist blacklist hide_groups_header include_consumer_groups always_use_authenticated_groups");
    for field in ["include_consumer_groups", "always_use_authenticated_groups"] {
        if translator.config.flag(field, false)? {
            translator.fail_closed(field, &format!("`{field}` cannot be translated"));
        }
    }
    let config = lists(translator, group_name)?;
    translator.add("acl", config);
    Ok(())
}

pub(super) fn ip_restriction(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("allow deny whitelist blacklist status message");
    let mut config = lists(translator, str::to_owned)?;
    if let Some(status) = translator
        .config
        .number("status")?
        .filter(|status| *status != 403)
    {
        config["status"] = json!(status);
    }
    translator.add("ip-restriction", config);
    Ok(())
}

/// Reads `allow` and `deny`, which were named `whitelist` and `blacklist` before Kong 2.1.
fn lists(translator: &PluginTranslator, convert: fn(&str) -> String) -> Result<Value, String> {
    let mut config = json!({});
    for (field, old_field) in [("allow", "whitelist"), ("deny", "blacklist")] {
        let items = [
            translator.config.strings(field)?,
            translator.config.strings(old_field)?,
        ]
        .concat();
        set_list(
            &mut config,
            field,
            &Vec::from_iter(items.iter().map(|item| convert(item))),
        );
    }
    if config == json!({}) {
        return Err(translator.config.error(
            "allow",
            &format!("is missing: `{}` needs `allow` or `deny`", translator.name),
        ));
    }
    Ok(config)
}

pub(super) fn request_validator(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("body_schema version allowed_content_types verbose_response content_type_parameter_validation");
    let Some(text) = translator.config.string("body_schema")? else {
        translator.fail_closed("body_schema", "only `body_schema` is supported");
        return Ok(());
    };
    if translator.config.string("version")? != Some("draft4") {
        translator.fail_closed(
            "version",
            "only schemas with `version: draft4` are supported",
        );
        return Ok(());
    }
    let Ok(Value::Object(mut schema)) = serde_json::from_str(text) else {
        return Err(translator
            .config
            .error("body_schema", "must be a JSON object"));
    };
    schema.insert(
        "$schema".into(),
        json!("http://json-schema.org/draft-04/schema#"),
    );
    let mut types = translator.config.strings("allowed_content_types")?;
    for name in &mut types {
        name.truncate(name.find(';').unwrap_or(name.len()));
    }
    if types.is_empty() {
        types.push("application/json".into());
    }
    translator.add(
        "body-validation",
        json!({"body_schema": schema, "content_types": types}),
    );
    Ok(())
}
