//! Translates Kong's authentication plugins: `key-auth`, `basic-auth`, `hmac-auth` and `jwt`.

use super::PluginTranslator;
use serde_json::{Value, json};

pub(super) fn key_auth(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("key_names key_in_header key_in_query key_in_body hide_credentials anonymous run_on_preflight realm identity_realms");
    let mut config = common_config(translator)?;
    let names = translator.config.strings("key_names")?;
    if !names.is_empty() && names != ["apikey"] {
        config["key_names"] = json!(names);
    }
    match (
        translator.config.flag("key_in_header", true)?,
        translator.config.flag("key_in_query", true)?,
    ) {
        (true, true) => {}
        (true, false) => config["in"] = json!(["header"]),
        (false, true) => config["in"] = json!(["query"]),
        (false, false) => translator.fail_closed(
            "key_in_header",
            "the key must be in a header or in the query",
        ),
    }
    if translator.config.flag("key_in_body", false)? {
        translator.note(
            "key_in_body",
            "keys in the request body are not supported and are rejected with 401",
        );
    }
    translator.add("key-auth", config);
    Ok(())
}

pub(super) fn basic_auth(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("hide_credentials anonymous realm");
    let mut config = common_config(translator)?;
    if let Some(realm) = translator.config.string("realm")? {
        config["realm"] = json!(realm);
    }
    translator.add("basic-auth", config);
    Ok(())
}

pub(super) fn hmac_auth(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("hide_credentials anonymous realm clock_skew validate_request_body algorithms enforce_headers");
    let mut config = common_config(translator)?;
    if let Some(age) = translator
        .config
        .with_unit("clock_skew", "s")?
        .filter(|age| age != "300s")
    {
        config["max_age"] = json!(age);
    }
    let is_always_signed = |name: &String| {
        [
            "date",
            "x-date",
            "host",
            "request-line",
            "@request-target",
            "digest",
        ]
        .contains(&name.to_ascii_lowercase().as_str())
    };
    if !translator
        .config
        .strings("enforce_headers")?
        .iter()
        .all(is_always_signed)
    {
        translator.fail_closed("enforce_headers", "`enforce_headers` cannot be translated");
    }
    translator.note(
        "",
        "`Authorization: hmac` is rejected with 401: clients must use RFC 9421 signatures",
    );
    translator.add("hmac-auth", config);
    Ok(())
}

pub(super) fn jwt(translator: &mut PluginTranslator) -> Result<(), String> {
    translator.check_fields("uri_param_names cookie_names header_names key_claim_name secret_is_base64 claims_to_verify maximum_expiration anonymous run_on_preflight realm");
    let mut config = common_config(translator)?;
    if let Some(claim) = translator
        .config
        .string("key_claim_name")?
        .filter(|claim| *claim != "iss")
    {
        config["key_claim"] = json!(claim);
    }
    let claims = translator.config.strings("claims_to_verify")?;
    if !claims.is_empty() {
        config["leeway"] = json!("0s");
    }
    if !claims.iter().any(|claim| claim == "exp") {
        translator.note(
            "claims_to_verify",
            "a token that has expired or lacks `exp` gets 401",
        );
    }
    if translator
        .config
        .number("maximum_expiration")?
        .is_some_and(|seconds| seconds > 0)
    {
        translator.fail_closed(
            "maximum_expiration",
            "`maximum_expiration` cannot be translated",
        );
    }
    if translator.config.flag("secret_is_base64", false)?
        != translator.consumers.has_decoded_secrets
    {
        translator.fail_closed(
            "secret_is_base64",
            "`secret_is_base64` must be the same in all instances",
        );
    }
    token_sources(translator, &mut config)?;
    translator.add("jwt", config);
    Ok(())
}

/// Translates where tokens are sent. `Authorization` is the only header that `jwt` reads.
fn token_sources(translator: &mut PluginTranslator, translated: &mut Value) -> Result<(), String> {
    let config = translator.config;
    let headers = config.strings("header_names")?;
    let is_authorization = |name: &String| name.eq_ignore_ascii_case("authorization");
    if config.get("header_names").is_some() && !headers.iter().any(is_authorization) {
        translator.fail_closed(
            "header_names",
            "DGate would accept tokens in `Authorization`, which `header_names` lacks",
        );
    } else if !headers.iter().all(is_authorization) {
        translator.note(
            "header_names",
            "a token in a header other than `Authorization` gets 401",
        );
    }
    if config.get("uri_param_names").is_none() {
        // Kong's default.
        translated["query_names"] = json!(["jwt"]);
    }
    for (kong_field, field) in [
        ("uri_param_names", "query_names"),
        ("cookie_names", "cookie_names"),
    ] {
        let mut names = config.strings(kong_field)?;
        names.retain(|name| !name.is_empty());
        if !names.is_empty() {
            translated[field] = json!(names);
        }
    }
    Ok(())
}

/// Translates the fields common to all authentication plugins.
fn common_config(translator: &mut PluginTranslator) -> Result<Value, String> {
    translator.out.is_auth = true;
    let mut config = json!({});
    if !translator.config.flag("hide_credentials", false)? {
        config["hide_credentials"] = json!(false);
    }
    if !translator.config.flag("run_on_preflight", true)? {
        translator.note(
            "run_on_preflight",
            "`OPTIONS` needs credentials too, unless `cors` handles it",
        );
    }
    let Some(anonymous) = translator.config.string("anonymous")? else {
        return Ok(config);
    };
    match translator.kong_config.position("consumer", anonymous) {
        Some(position) => {
            config["anonymous"] = json!(translator.consumers.all[position].name);
            translator.out.anonymous = Some(position);
            translator.note(
                "anonymous",
                "invalid credentials get 401, and do not count as `anonymous`",
            );
        }
        None => translator.note(
            "anonymous",
            "`anonymous` is omitted: the consumer is not in this file",
        ),
    }
    Ok(config)
}
