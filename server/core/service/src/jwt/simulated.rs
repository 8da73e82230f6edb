//! An issuer of JWTs for tests, and the body of the `jwt_decode` fuzz target.

use std::sync::Arc;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::hmac;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use data_encoding::{BASE64, BASE64URL_NOPAD};
use serde_json::{Value, json};

use super::{KeySet, Policy, Verifier};

/// The issuer in the tokens of an [`Issuer`].
pub const ISSUER: &str = "https://issuer.example.org";
/// The audience in the tokens of an [`Issuer`].
pub const AUDIENCE: &str = "holdfast";
/// The Unix time, in seconds, at which the verifier of an [`Issuer`] starts.
pub const NOW_S: u64 = 1_800_000_000;

/// Signs tokens with an Ed25519 key.
#[derive(Debug)]
pub struct Issuer(Ed25519KeyPair);

impl Issuer {
    /// Creates the issuer whose key `seed` determines.
    pub fn new(seed: u8) -> Issuer {
        Issuer(Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).expect("every seed is valid"))
    }

    /// The public key, as PEM.
    pub fn pem(&self) -> String {
        pem("PUBLIC KEY", self.0.public_key().as_der().expect("the key is valid").as_ref())
    }

    /// Creates a verifier that accepts this issuer's tokens.
    pub fn verifier(&self) -> Arc<Verifier> {
        let keys = KeySet::parse(self.pem().as_bytes()).expect("the key is valid");
        Arc::new(Verifier::new(policy(), keys, NOW_S * 1_000))
    }

    /// Returns a valid token for `user`.
    pub fn token(&self, user: &str, expires_s: u64) -> String {
        self.sign(&claims(user, expires_s))
    }

    /// Returns a token with these claims.
    pub fn sign(&self, claims: &Value) -> String {
        encode(&json!({ "alg": "EdDSA" }), claims, |message| self.0.sign(message).as_ref().to_vec())
    }

    /// Returns tokens for `user` that must be refused at `now_s`, each with a part of its error.
    pub fn invalid_tokens(&self, user: &str, now_s: u64) -> [(&'static str, String); 7] {
        let valid = claims(user, now_s + 3_600);
        let with = |claim: &str, value: Value| {
            let mut claims = valid.clone();
            claims[claim] = value;
            self.sign(&claims)
        };
        let secret = hmac::Key::new(hmac::HMAC_SHA256, self.pem().as_bytes());
        let mac = |message: &[u8]| hmac::sign(&secret, message).as_ref().to_vec();
        [
            ("has expired", self.token(user, now_s - 3_600)),
            ("not valid yet", with("nbf", json!(now_s + 3_000))),
            ("audience", with("aud", json!(["other"]))),
            ("issuer", with("iss", json!("other"))),
            ("algorithm", encode(&json!({ "alg": "none" }), &valid, |_| Vec::new())),
            ("algorithm", encode(&json!({ "alg": "HS256" }), &valid, mac)),
            ("signature", Issuer::new(u8::MAX).sign(&valid)),
        ]
    }
}

/// The claims of a valid token.
pub fn claims(user: &str, expires_s: u64) -> Value {
    json!({ "iss": ISSUER, "aud": [AUDIENCE], "sub": user, "exp": expires_s })
}

/// Reads `data` as a key file, as a token, and as the claims of a validly signed token.
pub fn jwt_decode(data: &[u8]) {
    let issuer = Issuer::new(1);
    let verifier = issuer.verifier();
    if let Ok(claims) = serde_json::from_slice::<Value>(data)
        && verifier.verify(issuer.sign(&claims).as_bytes(), None).is_ok()
    {
        assert!(claims["iss"] == ISSUER && claims["exp"].is_number());
    }
    verifier.verify(data, None).ok();
    if let Ok(keys) = KeySet::parse(data) {
        verifier.set_keys(keys);
        for algorithm in ["RS256", "PS512", "ES256", "ES384", "EdDSA"] {
            let header = json!({ "alg": algorithm });
            let token = encode(&header, &claims("user", NOW_S + 1), |_| vec![1; 64]);
            verifier.verify(token.as_bytes(), None).ok();
        }
    }
}

pub(super) fn policy() -> Policy {
    let (issuer, audience) = (Some(ISSUER.to_owned()), Some(AUDIENCE.to_owned()));
    Policy {
        issuer,
        audience,
        user_claim: "sub".to_owned(),
        user_prefix: String::new(),
        accepts_password_users: true,
        accepts_unverified_email: false,
        requires_expiry: true,
    }
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64.encode(der))
}

pub(super) fn encode(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let parts = [header, claims].map(|it| BASE64URL_NOPAD.encode(it.to_string().as_bytes()));
    let message = parts.join(".");
    format!("{message}.{}", BASE64URL_NOPAD.encode(&sign(message.as_bytes())))
}
