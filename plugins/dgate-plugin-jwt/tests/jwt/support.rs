//! Signs valid and invalid tokens, and sends them through a pipeline.

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature as sig;
use aws_lc_rs::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use dgate_core::consumer::{Consumer, Consumers, Credential};
use dgate_core::{Body, Error, ErrorKind, HookLayer, Pipeline, Plugin, Request, Response, Setup};
use dgate_plugin_jwt::{Jwt, JwtConfig};
use http::HeaderMap;
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};
use tower::{ServiceExt, service_fn};

/// A signing key.
pub(crate) enum Signer {
    Secret(Vec<u8>),
    Rsa(Box<RsaKeyPair>),
    Ec(Box<EcdsaKeyPair>, &'static str),
    Ed(Box<Ed25519KeyPair>),
}

impl Signer {
    /// Generates a key for an algorithm.
    pub(crate) fn new(algorithm: &str) -> Self {
        match &algorithm[..2] {
            "HS" => Self::Secret(b"0123456789abcdef".repeat(4)),
            "RS" | "PS" => Self::Rsa(Box::new(RsaKeyPair::generate(KeySize::Rsa2048).unwrap())),
            "ES" => {
                let (kind, curve) = match algorithm {
                    "ES256" => (&sig::ECDSA_P256_SHA256_FIXED_SIGNING, "P-256"),
                    "ES384" => (&sig::ECDSA_P384_SHA384_FIXED_SIGNING, "P-384"),
                    _ => (&sig::ECDSA_P521_SHA512_FIXED_SIGNING, "P-521"),
                };
                Self::Ec(Box::new(EcdsaKeyPair::generate(kind).unwrap()), curve)
            }
            _ => Self::Ed(Box::new(Ed25519KeyPair::generate().unwrap())),
        }
    }

    /// The public key as a JWK, without `kid` and `alg`.
    pub(crate) fn jwk(&self) -> Value {
        match self {
            Self::Secret(secret) => json!({"kty": "oct", "k": b64(secret)}),
            Self::Rsa(pair) => {
                let n = pair.public_key().modulus();
                let e = pair.public_key().exponent();
                let n = b64(n.big_endian_without_leading_zero());
                let e = b64(e.big_endian_without_leading_zero());
                json!({"kty": "RSA", "n": n, "e": e})
            }
            Self::Ec(pair, curve) => {
                let point = &pair.public_key().as_ref()[1..];
                let (x, y) = point.split_at(point.len() / 2);
                json!({"kty": "EC", "crv": curve, "x": b64(x), "y": b64(y)})
            }
            Self::Ed(pair) => {
                json!({"kty": "OKP", "crv": "Ed25519", "x": b64(pair.public_key().as_ref())})
            }
        }
    }

    /// The public key as a JWK, with additional parameters.
    pub(crate) fn jwk_with(&self, more: Value) -> Value {
        let mut jwk = self.jwk();
        let more = more.as_object().unwrap().clone();
        jwk.as_object_mut().unwrap().extend(more);
        jwk
    }

    /// The public key as X.509 in DER.
    pub(crate) fn der(&self) -> Vec<u8> {
        match self {
            Self::Secret(_) => panic!("a secret has no public key"),
            Self::Rsa(pair) => pair.public_key().as_der().unwrap().as_ref().to_vec(),
            Self::Ec(pair, _) => pair.public_key().as_der().unwrap().as_ref().to_vec(),
            Self::Ed(pair) => pair.public_key().as_der().unwrap().as_ref().to_vec(),
        }
    }

    /// The public key in PEM.
    pub(crate) fn pem(&self) -> String {
        let text = BASE64.encode(&self.der());
        format!("-----BEGIN PUBLIC KEY-----\n{text}\n-----END PUBLIC KEY-----\n")
    }

    /// A credential with this key.
    pub(crate) fn credential(&self, key: &str, algorithm: &str) -> Value {
        match self {
            Self::Secret(secret) => {
                json!({"key": key, "algorithm": algorithm, "secret": std::str::from_utf8(secret).unwrap()})
            }
            _ => json!({"key": key, "algorithm": algorithm, "public_key": self.pem()}),
        }
    }

    /// Signs a token with this header and these claims, which may be invalid.
    pub(crate) fn sign_text(&self, algorithm: &str, header: &str, claims: &str) -> String {
        let message = format!("{}.{}", b64(header), b64(claims));
        let signature = self.signature(algorithm, message.as_bytes());
        format!("{message}.{}", b64(signature))
    }

    /// Signs a valid token with the given header and claim overrides. `null` removes a claim.
    pub(crate) fn sign(&self, algorithm: &str, header: Value, claims: Value) -> String {
        let mut all = json!({"alg": algorithm, "typ": "JWT"});
        let header = header.as_object().unwrap().clone();
        all.as_object_mut().unwrap().extend(header);
        self.sign_text(
            algorithm,
            &all.to_string(),
            &valid_claims(claims).to_string(),
        )
    }

    fn signature(&self, algorithm: &str, message: &[u8]) -> Vec<u8> {
        let random = SystemRandom::new();
        match self {
            Self::Secret(secret) => mac(algorithm, secret, message),
            Self::Rsa(pair) => {
                let padding: &dyn sig::RsaEncoding = match algorithm {
                    "RS384" => &sig::RSA_PKCS1_SHA384,
                    "RS512" => &sig::RSA_PKCS1_SHA512,
                    "PS256" => &sig::RSA_PSS_SHA256,
                    "PS384" => &sig::RSA_PSS_SHA384,
                    "PS512" => &sig::RSA_PSS_SHA512,
                    _ => &sig::RSA_PKCS1_SHA256,
                };
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(padding, &random, message, &mut signature)
                    .unwrap();
                signature
            }
            Self::Ec(pair, _) => pair.sign(&random, message).unwrap().as_ref().to_vec(),
            Self::Ed(pair) => pair.sign(message).as_ref().to_vec(),
        }
    }
}

/// The HMAC of a message.
pub(crate) fn mac(algorithm: &str, secret: &[u8], message: &[u8]) -> Vec<u8> {
    let method = match algorithm {
        "HS384" => hmac::HMAC_SHA384,
        "HS512" => hmac::HMAC_SHA512,
        _ => hmac::HMAC_SHA256,
    };
    let key = hmac::Key::new(method, secret);
    hmac::sign(&key, message).as_ref().to_vec()
}

pub(crate) fn b64(bytes: impl AsRef<[u8]>) -> String {
    BASE64URL_NOPAD.encode(bytes.as_ref())
}

/// Returns the Unix timestamp `seconds` from now.
pub(crate) fn in_seconds(seconds: i64) -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    i64::try_from(now.as_secs()).unwrap() + seconds
}

/// Returns valid claims from the issuer `them`, with the given overrides. `null` removes a claim.
pub(crate) fn valid_claims(claims: Value) -> Value {
    let mut all = json!({"iss": "them", "sub": "ann", "aud": "us", "exp": in_seconds(300)});
    let claims = claims.as_object().unwrap().clone();
    all.as_object_mut().unwrap().extend(claims);
    all.as_object_mut().unwrap().retain(|_, v| !v.is_null());
    all
}

/// Creates the plugin with this configuration.
pub(crate) fn plugin(config: Value) -> Jwt {
    let config: JwtConfig = serde_json::from_value(config).unwrap();
    Jwt::new(config, &Setup::default()).unwrap()
}

/// Builds a stack in which the consumer `ann` has the given JWT credentials.
pub(crate) fn consumer_stack(config: Value, credentials: Vec<Value>) -> Pipeline {
    let credentials = credentials.into_iter().map(|jwt| {
        let credential: Credential = serde_json::from_value(json!({"jwt": jwt})).unwrap();
        credential
    });
    let mut ann = Consumer::new("ann", credentials.collect());
    ann.groups = vec!["staff".to_owned()];
    let guest = Consumer::new("guest", Vec::new());
    let all = Consumers::new(vec![ann, guest]).unwrap();
    stack(plugin(config).among(all.into()))
}

/// The plugin in front of a service that responds with the headers of the request.
pub(crate) fn stack(jwt: Jwt) -> Pipeline {
    let end = service_fn(|req: Request| async move {
        let mut response = Response::new(Body::empty());
        *response.headers_mut() = req.headers().clone();
        Ok::<_, std::convert::Infallible>(response)
    });
    Pipeline::builder()
        .layer(HookLayer::plugin(jwt))
        .service(end)
}

/// Sends a request with these values of `Authorization`. Returns the headers that the service
/// received.
pub(crate) async fn send(stack: &Pipeline, authorization: &[&str]) -> Result<HeaderMap, Error> {
    let mut request = http::Request::get("/").body(Body::empty()).unwrap();
    for value in authorization {
        let value = value.parse().unwrap();
        request.headers_mut().append("authorization", value);
    }
    let result = stack.clone().oneshot(request).await;
    result
        .map(|response| response.headers().clone())
        .map_err(Error::classify)
}

/// Sends a request with a token. Returns the headers that the service received.
pub(crate) async fn send_token(stack: &Pipeline, token: &str) -> Result<HeaderMap, Error> {
    send(stack, &[&format!("Bearer {token}")]).await
}

/// The reason for the rejection of a token, as sent to the client.
#[track_caller]
pub(crate) fn rejection_reason(result: Result<HeaderMap, Error>) -> String {
    let error = result.expect_err("the token is accepted");
    assert_eq!(error.kind(), ErrorKind::Unauthorized, "{error}");
    let challenge = challenge(&error);
    let text = challenge
        .strip_prefix("Bearer realm=\"dgate\", error=\"invalid_token\", error_description=\"")
        .unwrap_or_else(|| panic!("{challenge}"));
    text.trim_end_matches('"').to_owned()
}

/// The value of `WWW-Authenticate`.
pub(crate) fn challenge(error: &Error) -> &str {
    let mut all = error.headers().iter();
    let (_, value) = all.find(|(name, _)| name == "www-authenticate").unwrap();
    value.to_str().unwrap()
}
