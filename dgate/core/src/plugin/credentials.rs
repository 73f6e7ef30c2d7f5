//! Reveals and hides the credentials that an authentication module declares.
//!
//! To *hide* a credential is to remove it from the request and save it in the exchange, so that the
//! upstream does not receive it. A native plugin does that with [`hide`], and reads saved values
//! with [`original_header_values`]. A module can see only its request, so the gateway *reveals* hidden credentials
//! by putting them back for the duration of the hook.

use super::role::{Fact, Login};
use crate::authenticate::{
    hide, hide_in_target, original_header_values, original_uri, record_hidden_cookies,
};
use crate::body::Request;
use crate::error::{Error, ErrorKind};
use crate::exchange::Exchange;
use crate::exchange::features::redaction::{self, RawCredential};
use crate::{cookie, query};
use http::header::COOKIE;
use http::{HeaderName, HeaderValue, Uri};
use smallvec::SmallVec;
use std::borrow::Cow;

/// Header values, or the undecoded `name=value` pairs of a query parameter or cookie.
type RawValues = SmallVec<HeaderValue, 1>;

/// Where a client sends a credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialLocation {
    /// A request header.
    Header(HeaderName),
    /// A query parameter, by its decoded name.
    Query(String),
    /// A cookie.
    Cookie(String),
}

/// One item of a module's `credentials` export, with the entry's configuration applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeclaredCredential {
    /// Where the module reads the credential.
    pub location: CredentialLocation,
    /// Whether the upstream must not receive the credential.
    pub hide: bool,
}

impl DeclaredCredential {
    /// Builds the authentication declaration for the route compiler: where the plugin reads
    /// credentials, and whether it hides all of them.
    pub fn login(all: &[Self]) -> Login {
        let facts = all.iter().map(|credential| match &credential.location {
            CredentialLocation::Header(name) => Fact::header(name),
            CredentialLocation::Query(name) => Fact::query(name),
            CredentialLocation::Cookie(name) => Fact::Cookie(name.clone()),
        });
        let mut login = Login::new(facts.collect());
        login.hides_credentials = all.iter().all(|credential| credential.hide);
        login
    }

    /// Puts the credential back into the request if an earlier plugin has hidden it, and registers
    /// its value for redaction.
    ///
    /// # Errors
    /// The request target would become too long.
    pub fn reveal(
        &self,
        ctx: &Exchange,
        req: &mut Request,
    ) -> Result<RevealedCredential<'_>, Error> {
        let current = self.location.read(req);
        let values = self.location.read_including_hidden(ctx, req);
        let target = req.uri().clone();
        let mut replaced_values = None;
        if values != current {
            self.location.write(req, &values)?;
            replaced_values = Some(current);
        }
        for value in &values {
            let credential = match self.location {
                CredentialLocation::Header(_) => RawCredential::Header(value.clone()),
                CredentialLocation::Query(_) | CredentialLocation::Cookie(_) => {
                    RawCredential::Pair(value.clone())
                }
            };
            redaction::register(ctx, credential);
        }
        Ok(RevealedCredential {
            declared: self,
            values,
            replaced_values,
            target,
        })
    }
}

/// A credential that is in the request while a module's `authenticate` runs.
pub struct RevealedCredential<'a> {
    declared: &'a DeclaredCredential,
    values: RawValues,
    /// The values that the credential temporarily replaced, if it had been hidden.
    replaced_values: Option<RawValues>,
    /// The request target before the hook.
    target: Uri,
}

impl RevealedCredential<'_> {
    /// Removes the credential if this plugin or an earlier one hides it. A different value that the
    /// hook has set is meant for the upstream, and stays.
    ///
    /// # Errors
    /// The request target would become too long.
    pub fn conceal(mut self, ctx: &Exchange, req: &mut Request) -> Result<(), Error> {
        let location = &self.declared.location;
        let hides = self.declared.hide && !self.values.is_empty();
        if !hides && self.replaced_values.is_none() {
            return Ok(());
        }
        let mut remaining = location.read(req);
        // A hook that rebuilds the request may join repeated values or encode them differently.
        let has_replacement =
            matches!((&*remaining, &*self.values), ([new], [old]) if !location.is_same(new, old));
        if !has_replacement {
            remaining = self.replaced_values.clone().unwrap_or_default();
        }
        if self.replaced_values.is_none() {
            match location {
                CredentialLocation::Header(name) => {
                    // The hook may have removed or replaced the header.
                    location.write(req, &self.values)?;
                    hide(ctx, req.headers_mut(), name);
                }
                CredentialLocation::Query(_) => {
                    hide_in_target(ctx, &mut self.target, req.uri().clone())
                }
                CredentialLocation::Cookie(_) => record_hidden_cookies(ctx, &self.values),
            }
        }
        location.write(req, &remaining)
    }
}

impl CredentialLocation {
    fn read(&self, req: &Request) -> RawValues {
        match self {
            Self::Header(name) => req.headers().get_all(name).iter().cloned().collect(),
            Self::Query(name) => parameters_named(req.uri(), name),
            Self::Cookie(name) => cookies_named(req.headers().get_all(COOKIE), name),
        }
    }

    fn read_including_hidden(&self, ctx: &Exchange, req: &Request) -> RawValues {
        match self {
            Self::Header(name) => original_header_values(ctx, req.headers(), name),
            Self::Query(name) => {
                parameters_named(original_uri(ctx).as_ref().unwrap_or(req.uri()), name)
            }
            Self::Cookie(name) => {
                cookies_named(&original_header_values(ctx, req.headers(), &COOKIE), name)
            }
        }
    }

    /// Whether `new` still carries the credential `old`.
    fn is_same(&self, new: &HeaderValue, old: &HeaderValue) -> bool {
        if !matches!(self, Self::Query(_)) {
            return new == old;
        }
        query::decode(&text(new)) == query::decode(&text(old))
    }

    /// Replaces the values in this location. Other parameters and cookies keep their original
    /// encoding.
    fn write(&self, req: &mut Request, values: &[HeaderValue]) -> Result<(), Error> {
        match self {
            Self::Header(name) => {
                req.headers_mut().remove(name);
                for value in values {
                    req.headers_mut().append(name, value.clone());
                }
            }
            Self::Query(name) => {
                *req.uri_mut() = with_parameters(req.uri(), name, values).map_err(|error| {
                    Error::new(ErrorKind::BadRequest).with_cause(error.to_string())
                })?;
            }
            Self::Cookie(name) => {
                let others = cookie::in_headers(req.headers())
                    .filter(|cookie| cookie.name != name.as_bytes());
                let line = cookie::join(others.chain(values.iter().flat_map(cookie::in_line)));
                match line {
                    Some(line) => req.headers_mut().insert(COOKIE, line),
                    None => req.headers_mut().remove(COOKIE),
                };
            }
        }
        Ok(())
    }
}

fn text(value: &HeaderValue) -> Cow<'_, str> {
    String::from_utf8_lossy(value.as_bytes())
}

fn parameters_named(target: &Uri, name: &str) -> RawValues {
    query::parameters(target.query().unwrap_or_default())
        .filter(|parameter| parameter.name() == name)
        .filter_map(|parameter| HeaderValue::from_bytes(parameter.raw.as_bytes()).ok())
        .collect()
}

fn cookies_named<'a>(lines: impl IntoIterator<Item = &'a HeaderValue>, name: &str) -> RawValues {
    lines
        .into_iter()
        .flat_map(cookie::in_line)
        .filter(|cookie| cookie.name == name.as_bytes())
        .filter_map(|cookie| HeaderValue::from_bytes(cookie.raw).ok())
        .collect()
}

fn with_parameters(target: &Uri, name: &str, pairs: &[HeaderValue]) -> Result<Uri, http::Error> {
    let current = target
        .query()
        .into_iter()
        .flat_map(query::parameters_with_empty);
    let all: Vec<_> = current
        .filter(|parameter| parameter.name() != name)
        .map(|parameter| Cow::Borrowed(parameter.raw))
        .chain(pairs.iter().map(text))
        .collect();
    query::replace(target, &all.join("&"))
}
