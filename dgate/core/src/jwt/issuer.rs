//! Verifies JWTs from one issuer, using a fixed key or the issuer's published key set (JWKS).

use super::algorithm::Algorithm;
use super::claims::{Claims, Rules};
use super::key::Key;
use super::rejection::{InvalidToken, VerifyError};
use super::remote::{RefreshPolicy, RemoteKeySet};
use super::signatures::SignatureVerifier;
use super::token::{MAX_TOKEN, Token};
use crate::error::{Error, ErrorKind};
use http::HeaderMap;

/// Verifies JWTs from one issuer, using a fixed key or a remote key set.
pub struct Issuer {
    rules: Rules,
    keys: KeySource,
    signatures: SignatureVerifier,
    max_size: usize,
}

enum KeySource {
    Fixed(Key),
    Remote(RemoteKeySet),
}

impl Issuer {
    /// Creates an issuer with a fixed key. Tokens must use the key's algorithm.
    pub fn with_key(rules: Rules, key: Key) -> Self {
        Self::new(rules, KeySource::Fixed(key))
    }

    /// Creates an issuer whose keys are published as a JWK set (RFC 7517) at `url`. The set is
    /// fetched when the first token is verified.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn with_key_set(
        rules: Rules,
        url: &str,
        algorithms: Vec<Algorithm>,
        refresh: RefreshPolicy,
    ) -> Result<Self, String> {
        Self::with_key_set_and_headers(rules, url, HeaderMap::new(), algorithms, refresh)
    }

    /// Like [`Self::with_key_set`], but sends additional headers when fetching the key set.
    pub fn with_key_set_and_headers(
        rules: Rules,
        url: &str,
        headers: HeaderMap,
        algorithms: Vec<Algorithm>,
        refresh: RefreshPolicy,
    ) -> Result<Self, String> {
        let keys = RemoteKeySet::new(url, headers, algorithms, refresh)?;
        Ok(Self::new(rules, KeySource::Remote(keys)))
    }

    fn new(rules: Rules, keys: KeySource) -> Self {
        Self {
            rules,
            keys,
            signatures: SignatureVerifier::default(),
            max_size: MAX_TOKEN,
        }
    }

    /// Adds the namespace to log records about the key set, so that users with access to that
    /// namespace can read them.
    pub fn log_in_namespace(&self, namespace: Option<&str>) {
        if let KeySource::Remote(remote) = &self.keys
            && let Some(namespace) = namespace
        {
            remote.set_namespace(namespace);
        }
    }

    /// Raises the condition `jwks_unavailable` on this flag while the key set cannot be fetched.
    pub fn report_outages(&self, flag: crate::condition::ConditionFlag) {
        if let KeySource::Remote(remote) = &self.keys {
            remote.set_outage_flag(flag);
        }
    }

    /// Sets the maximum token size in bytes. The default is 16 KiB. Use this for tokens received
    /// directly from the issuer.
    #[must_use]
    pub fn max_token_size(mut self, bytes: usize) -> Self {
        self.max_size = bytes;
        self
    }

    /// Verifies a token and returns its claims. Waits if the key set has to be fetched.
    ///
    /// # Errors
    /// The token is invalid or cannot be verified.
    pub async fn verify(&self, encoded: &[u8]) -> Result<Claims, VerifyError> {
        match self.verify_now(encoded)? {
            Some(claims) => Ok(claims),
            None => self.refresh_and_verify(encoded).await,
        }
    }

    /// Verifies a token using the keys already loaded. Returns `None` if the key set must be
    /// fetched first.
    ///
    /// # Errors
    /// The token is invalid.
    pub fn verify_now(&self, encoded: &[u8]) -> Result<Option<Claims>, VerifyError> {
        let token = self.parse_and_validate(encoded)?;
        let remote = match &self.keys {
            KeySource::Fixed(key) if key.algorithm() != token.algorithm => {
                return Err(InvalidToken::Algorithm.into());
            }
            KeySource::Fixed(key) => {
                self.signatures.verify(key, &token)?;
                return Ok(Some(token.claims));
            }
            KeySource::Remote(remote) => remote,
        };
        let Some(key) = remote.cached_key(token.kid.as_deref(), token.algorithm)? else {
            return Ok(None);
        };
        match self.signatures.verify(&key, &token) {
            Ok(()) => Ok(Some(token.claims)),
            // The issuer may have rotated the key without changing its ID.
            Err(_) if remote.may_fetch() => Ok(None),
            Err(rejected) => Err(rejected.into()),
        }
    }

    /// Fetches the key set, unless the last fetch was too recent, and verifies a token with it.
    ///
    /// # Errors
    /// The token is invalid or cannot be verified.
    pub async fn refresh_and_verify(&self, encoded: &[u8]) -> Result<Claims, VerifyError> {
        let token = self.parse_and_validate(encoded)?;
        let KeySource::Remote(remote) = &self.keys else {
            return Err(InvalidToken::Key.into());
        };
        let key = remote
            .fetch_key(token.kid.as_deref(), token.algorithm)
            .await?;
        self.signatures.verify(&key, &token)?;
        Ok(token.claims)
    }

    /// Returns the reason that the key set could not be fetched. Call this after a
    /// [`VerifyError::Unavailable`] error.
    pub fn key_set_failure(&self) -> String {
        match &self.keys {
            KeySource::Remote(remote) => remote.failure(),
            KeySource::Fixed(_) => "the issuer has no key set".to_owned(),
        }
    }

    /// Attaches the key set fetch failure as the cause of a [`VerifyError::Unavailable`] error. Other
    /// errors are returned unchanged.
    pub fn add_cause(&self, error: Error) -> Error {
        if error.kind() != ErrorKind::AuthUnavailable {
            return error;
        }
        let failure = self.key_set_failure();
        error.with_cause(format!("the key set cannot be fetched: {failure}"))
    }

    /// Parses a token and validates its claims. This happens first, because verifying a signature
    /// and fetching a key set are expensive.
    fn parse_and_validate<'t>(&self, encoded: &'t [u8]) -> Result<Token<'t>, InvalidToken> {
        let token = Token::parse_up_to(encoded, self.max_size)?;
        self.rules.check(&token.claims)?;
        Ok(token)
    }
}
