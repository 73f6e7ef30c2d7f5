//! JSON Web Keys (JWK), the import and export format shared by the key types.

use super::algorithm::CryptoError;
use super::text;

/// The members of a JSON Web Key (RFC 7517) that hold key material, in insertion order.
pub(super) struct Jwk(Vec<(&'static str, String)>);

impl Jwk {
    /// The members that hold base64url-encoded integers or bytes.
    pub(super) const MEMBERS: [&'static str; 11] =
        ["k", "n", "e", "d", "p", "q", "dp", "dq", "qi", "x", "y"];

    pub(super) fn new(kind: &str) -> Self {
        Self(vec![("kty", kind.into())])
    }

    pub(super) fn push(&mut self, name: &'static str, text: String) {
        self.0.push((name, text));
    }

    pub(super) fn with(mut self, name: &'static str, bytes: &[u8]) -> Self {
        self.push(name, text::base64url(bytes));
        self
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(member, _)| *member == name)
    }

    pub(super) fn bytes(&self, name: &str) -> Result<Vec<u8>, CryptoError> {
        let member = self.0.iter().find(|(member, _)| *member == name);
        let (_, text) = member.ok_or(CryptoError::Data("a member of the JWK is missing"))?;
        text::decode_base64url(text)
            .ok_or(CryptoError::Data("a member of the JWK is not base64url"))
    }

    pub(super) fn members(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(name, text)| (*name, text.as_str()))
    }
}
