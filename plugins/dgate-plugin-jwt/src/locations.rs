//! Finds and removes tokens in `Authorization`, query parameters and cookies.

use crate::JwtConfig;
use dgate_core::authenticate::{
    hide, hide_cookies, hide_parameters, original_header_values, original_uri,
};
use dgate_core::jwt::{InvalidToken, bearer};
use dgate_core::plugin::Fact;
use dgate_core::{Error, Exchange, FieldError, Request, cookie, query};
use http::HeaderValue;
use http::header::{AUTHORIZATION, COOKIE};
use std::borrow::Cow;
use std::slice;

/// Where clients may send a token.
#[derive(Clone)]
pub(crate) struct TokenLocations {
    parameters: Vec<String>,
    cookies: Vec<String>,
    /// Whether tokens reach the upstream, which might then use one that was not verified.
    forwards_tokens: bool,
}

impl TokenLocations {
    pub(crate) fn new(config: &JwtConfig) -> Result<Self, FieldError> {
        if let Some(index) = config.query_names.iter().position(String::is_empty) {
            let detail = "expected the name of a query parameter, such as `access_token`";
            return Err(FieldError::new(format!("/query_names/{index}"), detail));
        }
        if let Some(index) = config
            .cookie_names
            .iter()
            .position(|name| !is_cookie_name(name))
        {
            let detail =
                "expected the name of a cookie, such as `token`, without spaces, `=` or `;`";
            return Err(FieldError::new(format!("/cookie_names/{index}"), detail));
        }
        Ok(Self {
            parameters: config.query_names.clone(),
            cookies: config.cookie_names.clone(),
            forwards_tokens: !config.hide_credentials,
        })
    }

    /// Lists the request fields that can carry a token, for the gateway's plugin order checks.
    pub(crate) fn credential_fields(&self) -> Vec<Fact> {
        let mut credential_fields = vec![Fact::header(AUTHORIZATION)];
        credential_fields.extend(self.parameters.iter().map(Fact::query));
        credential_fields.extend(self.cookies.iter().cloned().map(Fact::Cookie));
        credential_fields
    }

    /// Returns the first non-empty token in the client's original request, even if an earlier
    /// plugin has stripped it. If tokens are forwarded, differing tokens are an error.
    pub(crate) fn find<'a>(
        &self,
        ctx: &Exchange,
        req: &Request,
        authorization: &'a [HeaderValue],
    ) -> Result<Option<Cow<'a, [u8]>>, InvalidToken> {
        let mut first = bearer::find(authorization)?.map(Cow::Borrowed);
        let mut consider = |token: &[u8]| {
            match first.as_deref() {
                None => first = Some(Cow::Owned(token.to_vec())),
                Some(first_token) if self.forwards_tokens && first_token != token => {
                    return Err(InvalidToken::Conflicting);
                }
                Some(_) => {}
            }
            Ok(())
        };
        if !self.parameters.is_empty() {
            let original = original_uri(ctx);
            let query_string = original
                .as_ref()
                .unwrap_or(req.uri())
                .query()
                .unwrap_or_default();
            for name in &self.parameters {
                for parameter in query::parameters(query_string) {
                    if parameter.name() == *name && !parameter.raw_value.is_empty() {
                        consider(parameter.value().as_bytes())?;
                    }
                }
            }
        }
        if !self.cookies.is_empty() {
            let lines = original_header_values(ctx, req.headers(), &COOKIE);
            for token in self.tokens_in_cookies(&lines) {
                consider(token)?;
            }
        }
        Ok(first)
    }

    /// Extracts the token from a constant value that another plugin writes to the request field
    /// `field`.
    pub(crate) fn token_in_constant<'a>(
        &'a self,
        field: &Fact,
        value: &'a HeaderValue,
    ) -> Option<&'a [u8]> {
        if Fact::header(AUTHORIZATION).includes(field) {
            return bearer::find(slice::from_ref(value)).ok()?;
        }
        if matches!(field, Fact::Header(_)) {
            return self.tokens_in_cookies(slice::from_ref(value)).next();
        }
        Some(value.as_bytes()).filter(|token| !token.is_empty())
    }

    fn tokens_in_cookies<'a>(&'a self, lines: &'a [HeaderValue]) -> impl Iterator<Item = &'a [u8]> {
        let matching_cookies = self.cookies.iter().flat_map(move |name| {
            let all = lines.iter().flat_map(cookie::in_line);
            all.filter(move |cookie| cookie.name == name.as_bytes())
        });
        matching_cookies
            .filter_map(|cookie| cookie.value)
            .map(unquote)
            .map(without_scheme)
            .filter(|token| !token.is_empty())
    }

    /// Removes all tokens, unless they are forwarded. Other `Authorization` schemes stay.
    pub(crate) fn strip_tokens(
        &self,
        ctx: &Exchange,
        req: &mut Request,
        authorization: &[HeaderValue],
    ) -> Result<(), Error> {
        if self.forwards_tokens {
            return Ok(());
        }
        if matches!(bearer::find(authorization), Ok(Some(_))) {
            hide(ctx, req.headers_mut(), &AUTHORIZATION);
        }
        if !self.cookies.is_empty() {
            hide_cookies(ctx, req.headers_mut(), &self.cookies);
        }
        hide_parameters(ctx, req.uri_mut(), &self.parameters)
    }
}

fn is_cookie_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && !b"=;".contains(&byte))
}

/// A cookie's value may be in quotes (RFC 6265 §4.1.1).
fn unquote(value: &[u8]) -> &[u8] {
    match value {
        [b'"', inner @ .., b'"'] => inner,
        _ => value,
    }
}

/// Some applications store the whole `Authorization` value in a cookie, often URL-encoded.
fn without_scheme(value: &[u8]) -> &[u8] {
    for prefix in ["bearer ", "bearer%20", "bearer+"] {
        if let Some((start, token)) = value.split_at_checked(prefix.len())
            && start.eq_ignore_ascii_case(prefix.as_bytes())
        {
            return token;
        }
    }
    value
}
