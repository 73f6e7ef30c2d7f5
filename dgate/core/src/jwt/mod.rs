//! JSON Web Token (RFC 7519) verification for the `jwt` plugin and the Admin API.
//!
//! An [`Issuer`] verifies tokens with a single key or with the key set that the issuer publishes.
//! For tokens that consumers sign, the caller selects the key: it parses a [`Token`], checks the
//! claims with [`Rules`], and verifies the signature with [`SignatureVerifier`] and a [`Key`].
//!
//! ```
//! use dgate_core::jwt::{Algorithm, Issuer, Key, Rules};
//! use dgate_core::units::Duration;
//! # #[tokio::main(flavor = "current_thread")] async fn main() {
//! let key = Key::secret(Algorithm::HS256, b"a secret of 32 bytes or some more");
//! let rules = Rules::new(Duration::from_secs(60)).issuer("ann-key");
//! let issuer = Issuer::with_key(rules, key.unwrap());
//! let token = "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJhbm4ta2V5IiwiZXhwIjo0MTAyNDQ0ODAwfQ.\
//!              dn5iIQy82Dej2gRcdldDA3aST4UXK_qoTfNNKM8YgKc";
//! let claims = issuer.verify(token.as_bytes()).await.unwrap();
//! assert_eq!(claims["iss"], "ann-key");
//! # }
//! ```

mod algorithm;
pub mod bearer;
mod claims;
mod identity;
mod issuer;
mod key;
mod rejection;
mod remote;
mod set;
mod signatures;
mod token;

pub use algorithm::Algorithm;
pub use claims::{Claims, Rules};
pub use identity::identity_from_claims;
pub use issuer::Issuer;
pub use key::{Key, KeyError, algorithm_of, check};
pub use rejection::{InvalidToken, VerifyError};
pub use remote::RefreshPolicy;
pub use signatures::SignatureVerifier;
pub use token::Token;
