//! The plugins that identify a consumer.

use super::Reader;
use serde_json::{Value, json};

pub(super) fn key_auth(reader: &mut Reader) -> Result<(), String> {
    reader.knows("key_names key_in_header key_in_query key_in_body hide_credentials anonymous run_on_preflight realm identity_realms");
    let mut config = login(reader)?;
    let names = reader.config.texts("key_names")?;
    if !names.is_empty() && names != ["apikey"] {
        config["key_names"] = json!(names);
    }
    match (
        reader.config.flag("key_in_header", true)?,
        reader.config.flag("key_in_query", true)?,
    ) {
        (true, true) => {}
        (true, false) => config["in"] = json!(["header"]),
        (false, true) => config["in"] = json!(["query"]),
        (false, false) => reader.close(
            "key_in_header",
            "the key must be in a header or in the query",
        ),
    }
    if reader.config.flag("key_in_body", false)? {
        reader.note("key_in_body", "a key in the body gets 401");
    }
    reader.add("key-auth", config);
    Ok(())
}

pub(super) fn basic_auth(reader: &mut Reader) -> Result<(), String> {
    reader.knows("hide_credentials anonymous realm");
    let mut config = login(reader)?;
    if let Some(realm) = reader.config.text("realm")? {
        config["realm"] = json!(realm);
    }
    reader.add("basic-auth", config);
    Ok(())
}

pub(super) fn hmac_auth(reader: &mut Reader) -> Result<(), String> {
    reader.knows("hide_credentials anonymous realm clock_skew validate_request_body algorithms enforce_headers");
    let mut config = login(reader)?;
    if let Some(age) = reader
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
    if !reader
        .config
        .texts("enforce_headers")?
        .iter()
        .all(is_always_signed)
    {
        reader.close("enforce_headers", "`enforce_headers` has no translation");
    }
    reader.note(
        "",
        "`Authorization: hmac` gets 401, so clients must sign as in RFC 9421",
    );
    reader.add("hmac-auth", config);
    Ok(())
}

pub(super) fn jwt(reader: &mut Reader) -> Result<(), String> {
    reader.knows("uri_param_names cookie_names header_names key_claim_name secret_is_base64 claims_to_verify maximum_expiration anonymous run_on_preflight realm");
    let mut config = login(reader)?;
    if let Some(claim) = reader
        .config
        .text("key_claim_name")?
        .filter(|claim| *claim != "iss")
    {
        config["key_claim"] = json!(claim);
    }
    let claims = reader.config.texts("claims_to_verify")?;
    if !claims.is_empty() {
        config["leeway"] = json!("0s");
    }
    if !claims.iter().any(|claim| claim == "exp") {
        reader.note(
            "claims_to_verify",
            "a token that has expired or lacks `exp` gets 401",
        );
    }
    if reader
        .config
        .number("maximum_expiration")?
        .is_some_and(|seconds| seconds > 0)
    {
        reader.close(
            "maximum_expiration",
            "`maximum_expiration` has no translation",
        );
    }
    if reader.config.flag("secret_is_base64", false)? != reader.consumers.has_decoded_secrets {
        reader.close(
            "secret_is_base64",
            "`secret_is_base64` must be the same in all instances",
        );
    }
    token_places(reader, &mut config)?;
    reader.add("jwt", config);
    Ok(())
}

/// Translates where tokens are sent. `Authorization` is the only header that `jwt` reads.
fn token_places(reader: &mut Reader, translated: &mut Value) -> Result<(), String> {
    let config = reader.config;
    let headers = config.texts("header_names")?;
    let is_authorization = |name: &String| name.eq_ignore_ascii_case("authorization");
    if config.get("header_names").is_some() && !headers.iter().any(is_authorization) {
        reader.close(
            "header_names",
            "DGate would accept tokens in `Authorization`, which `header_names` lacks",
        );
    } else if !headers.iter().all(is_authorization) {
        reader.note(
            "header_names",
            "a token in another header than `Authorization` gets 401",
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
        let mut names = config.texts(kong_field)?;
        names.retain(|name| !name.is_empty());
        if !names.is_empty() {
            translated[field] = json!(names);
        }
    }
    Ok(())
}

/// The fields that all logins have.
fn login(reader: &mut Reader) -> Result<Value, String> {
    reader.out.is_login = true;
    let mut config = json!({});
    if !reader.config.flag("hide_credentials", false)? {
        config["hide_credentials"] = json!(false);
    }
    if !reader.config.flag("run_on_preflight", true)? {
        reader.note(
            "run_on_preflight",
            "`OPTIONS` needs credentials too, unless `cors` handles it",
        );
    }
    let Some(anonymous) = reader.config.text("anonymous")? else {
        return Ok(config);
    };
    match reader.declared.position("consumer", anonymous) {
        Some(position) => {
            config["anonymous"] = json!(reader.consumers.all[position].name);
            reader.out.anonymous = Some(position);
            reader.note(
                "anonymous",
                "invalid credentials get 401, and do not count as `anonymous`",
            );
        }
        None => reader.note(
            "anonymous",
            "`anonymous` is left out: the consumer is not in this file",
        ),
    }
    Ok(config)
}
