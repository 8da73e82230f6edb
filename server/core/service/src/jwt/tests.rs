use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::task::{Context, Waker};
use std::thread;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, KeyPair,
    RSA_PKCS1_SHA256, RSA_PSS_SHA512, RsaEncoding, RsaKeyPair,
};
use data_encoding::BASE64URL_NOPAD;
use protocol::{Error, ErrorCode};
use replica::ClientId;
use serde_json::{Value, json};
use x509_parser::prelude::FromDer;
use x509_parser::public_key::RSAPublicKey;

use super::simulated::{AUDIENCE, Issuer, NOW_S, claims, encode, jwt_decode, pem, policy};
use super::*;
use crate::queue::ClientQueue;

const NOW_MS: u64 = NOW_S * 1_000;

fn keys(file: &str) -> KeySet {
    KeySet::parse(file.as_bytes()).unwrap()
}

fn verifier(file: &str) -> Verifier {
    Verifier::new(policy(), keys(file), NOW_MS)
}

fn user(verifier: &Verifier, token: &str) -> Result<String, JwtError> {
    verifier.verify(token.as_bytes(), None).map(|login| login.user().to_owned())
}

fn jwks(keys: &[Value]) -> String {
    json!({ "keys": keys }).to_string()
}

fn corpus(name: &str) -> String {
    std::fs::read_to_string(support::corpus::dir("jwt_decode").join(name)).unwrap()
}

#[test]
fn rsa_key_verifies_in_every_file_format_and_only_its_own_algorithms() {
    let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let token = |header: Value, padding: &'static dyn RsaEncoding| {
        encode(&header, &claims("ann", NOW_S + 1), |message| {
            let mut signature = vec![0; pair.public_modulus_len()];
            pair.sign(padding, &SystemRandom::new(), message, &mut signature).unwrap();
            signature
        })
    };
    let rs256 = token(json!({ "alg": "RS256", "kid": "a" }), &RSA_PKCS1_SHA256);
    let ps512 = token(json!({ "alg": "PS512" }), &RSA_PSS_SHA512);
    let (pkcs1, info) = (pair.public_key().as_ref(), pair.public_key().as_der().unwrap());
    for file in [pem("PUBLIC KEY", info.as_ref()), pem("RSA PUBLIC KEY", pkcs1)] {
        let verifier = verifier(&[corpus("certificate"), file].concat());
        assert!(user(&verifier, &rs256).is_ok() && user(&verifier, &ps512).is_ok());
    }
    let n = BASE64URL_NOPAD.encode(RSAPublicKey::from_der(pkcs1).unwrap().1.modulus);
    let jwk = |id| json!({ "kty": "RSA", "alg": "RS256", "kid": id, "n": n, "e": "AQAB" });
    assert!(user(&verifier(&jwks(&[jwk("a")])), &rs256).is_ok());
    assert_eq!(user(&verifier(&jwks(&[jwk("a")])), &ps512), Err(JwtError::UnknownKey));
    assert_eq!(user(&verifier(&jwks(&[jwk("b")])), &rs256), Err(JwtError::UnknownKey));

    // A login outlasts a change of its key's format and ID, but not the loss of its algorithm.
    let verifier = verifier(&pem("RSA PUBLIC KEY", pkcs1));
    let logins = [rs256, ps512].map(|it| verifier.verify(it.as_bytes(), None).unwrap());
    verifier.set_keys(keys(&jwks(&[jwk("a")])));
    assert_eq!(logins.map(|login| login.has_ended()), [false, true]);
}

#[test]
fn ecdsa_key_verifies_only_the_algorithm_of_its_curve() {
    for (signing, curve, own, other) in [
        (&ECDSA_P256_SHA256_FIXED_SIGNING, "P-256", "ES256", "ES384"),
        (&ECDSA_P384_SHA384_FIXED_SIGNING, "P-384", "ES384", "EdDSA"),
    ] {
        let pair = EcdsaKeyPair::generate(signing).unwrap();
        let sign = |it: &[u8]| pair.sign(&SystemRandom::new(), it).unwrap().as_ref().to_vec();
        let token = |alg| encode(&json!({ "alg": alg }), &claims("ann", NOW_S + 1), sign);
        let point = &pair.public_key().as_ref()[1..];
        let [x, y] = [&point[..point.len() / 2], &point[point.len() / 2..]]
            .map(|it| BASE64URL_NOPAD.encode(it));
        let ignored =
            [json!({ "kty": "RSA", "use": "enc" }), json!({ "kty": "EC", "crv": "P-521" })];
        let jwk = json!({ "kty": "EC", "crv": curve, "x": x, "y": y });
        let info = pair.public_key().as_der().unwrap();
        for file in [pem("PUBLIC KEY", info.as_ref()), jwks(&[&ignored[..], &[jwk]].concat())] {
            assert_eq!(user(&verifier(&file), &token(own)).unwrap(), "ann");
            assert_eq!(user(&verifier(&file), &token(other)), Err(JwtError::UnknownKey));
        }
    }
}

#[test]
fn invalid_key_file_gets_an_error_that_locates_the_problem() {
    let key = Issuer::new(1).pem();
    let rsa = |modulus: &[u8], exponent: &[u8]| {
        let [n, e] = [modulus, exponent].map(|it| BASE64URL_NOPAD.encode(it));
        jwks(&[json!({ "kty": "RSA", "n": n, "e": e })])
    };
    let ed25519 = |field: &str, value: Value| {
        let mut jwk = json!({ "kty": "OKP", "crv": "Ed25519", "x": "A".repeat(43) });
        jwk[field] = value;
        jwks(&[jwk])
    };
    for (file, expected) in [
        (String::new(), "no usable key"),
        (key.lines().flat_map(|line| ["# ", line, "\n"]).collect(), "no usable key"),
        (key.replace("PUBLIC", "PRIVATE"), "line 1: expected a public key"),
        (format!("{key}{}", &key[..40]), "line 4: the section does not end"),
        (format!("{key}{}", &key[20..]), "line 6: expected a line such as"),
        (pem("PUBLIC KEY", b"text"), "line 1: the key or certificate is malformed"),
        (key.repeat(65), "65 keys"),
        ("{\n\"keys\": [".to_owned(), "line 2: the JWKS is not valid JSON"),
        (jwks(&[json!({ "kty": "oct", "k": "c2VjcmV0" })]), "key 1: expected a public key"),
        (jwks(&[json!({ "kty": "RSA", "n": "%" })]), "key 1: one of `n`"),
        (rsa(&[127; 256], &[3]), "2048 to 8192 bits"),
        (rsa(&[1; 1_025], &[3]), "2048 to 8192 bits"),
        (rsa(&[255; 256], &[0, 1]), "invalid"),
        (rsa(&[255; 256], &[4]), "invalid"),
        (rsa(&[255; 256], &[1; 5]), "invalid"),
        (ed25519("x", json!("AA")), "invalid"),
        (ed25519("d", json!("AA")), "key 1: expected a public key"),
        (ed25519("alg", json!("ES256")), "`alg` does not fit"),
        (ed25519("key_ops", json!(["encrypt"])), "key 1: `use` or `key_ops`"),
        (jwks(&[json!({ "kty": "EC", "crv": "P-256", "x": "AA", "y": "AA" })]), "invalid"),
        (jwks(&[json!({ "kty": "RSA", "use": "enc" })]), "key 1: `use` or `key_ops`"),
    ] {
        let error = KeySet::parse(file.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(expected), "{file}: {error}");
    }
}

/// Regression: one weak or incomplete key made the whole set fail, and so did a SPIFFE bundle.
#[test]
fn jwks_skips_and_names_its_unusable_keys() {
    let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let sign = |it: &[u8]| pair.sign(&SystemRandom::new(), it).unwrap().as_ref().to_vec();
    let token = encode(&json!({ "alg": "ES256" }), &claims("ann", NOW_S + 1), sign);
    let [x, y] = [1..33, 33..65].map(|it| BASE64URL_NOPAD.encode(&pair.public_key().as_ref()[it]));
    let good = |purpose| json!({ "kty": "EC", "crv": "P-256", "x": x, "y": y, "use": purpose });
    let weak = json!({ "kty": "RSA", "n": BASE64URL_NOPAD.encode(&[255; 128]), "e": "AQAB" });
    let mut listed = vec![weak, json!({ "kty": "RSA" }), good("x509-svid"), good("jwt-svid")];
    assert_eq!(user(&verifier(&jwks(&listed)), &token).unwrap(), "ann");
    let skipped: Vec<_> = keys(&jwks(&listed)).skipped().iter().map(ToString::to_string).collect();
    let expected = ["key 1: the key is invalid", "key 2: one of `n`", "key 3: `use`"];
    assert_eq!(skipped.len(), expected.len());
    assert!(skipped.iter().zip(expected).all(|(found, it)| found.starts_with(it)), "{skipped:?}");

    listed.push(json!({ "kty": "oct", "k": "c2VjcmV0" }));
    assert!(matches!(KeySet::parse(jwks(&listed).as_bytes()), Err(KeyError::Jwk(5, _))));
}

/// Regression: a token with an administrator's address logged in, although the issuer said that it
/// had not verified the address.
#[test]
fn unverified_email_address_names_no_user() {
    let issuer = Issuer::new(1);
    let login = |user_claim: &str, accepts_unverified_email, verified: Option<Value>| {
        let mut claims = claims("ann", NOW_S + 1);
        claims["email"] = json!("root");
        claims.as_object_mut().unwrap().extend(verified.map(|it| ("email_verified".into(), it)));
        let policy = Policy { user_claim: user_claim.into(), accepts_unverified_email, ..policy() };
        user(&Verifier::new(policy, keys(&issuer.pem()), NOW_MS), &issuer.sign(&claims))
    };
    for verified in [None, Some(json!(true)), Some(json!("true"))] {
        assert_eq!(login("email", false, verified).unwrap(), "root");
    }
    for verified in [json!(false), json!("false"), Value::Null].map(Some) {
        assert_eq!(login("email", false, verified.clone()), Err(JwtError::UnverifiedEmail));
        assert_eq!(login("email", true, verified.clone()).unwrap(), "root");
        assert_eq!(login("sub", false, verified).unwrap(), "ann");
    }
}

#[test]
fn prefix_confines_an_issuer_to_its_own_users() {
    let (issuer, policy) = (Issuer::new(1), Policy { user_prefix: "sso:".to_owned(), ..policy() });
    let verifier = Verifier::new(policy, keys(&issuer.pem()), NOW_MS);
    assert_eq!(user(&verifier, &issuer.token("root", NOW_S + 1)).unwrap(), "sso:root");
    assert_eq!(user(&verifier, &issuer.token("", NOW_S + 1)), Err(JwtError::NoUser));
}

#[test]
fn invalid_token_gets_a_final_error_that_quotes_no_part_of_it() {
    let issuer = Issuer::new(1);
    let (verifier, valid) = (issuer.verifier(), issuer.token("ann", NOW_S + 1));
    let with = |claim: &str, value: Option<Value>| {
        let mut claims = claims("ann", NOW_S + 1);
        claims.as_object_mut().unwrap().remove(claim);
        claims.as_object_mut().unwrap().extend(value.map(|it| (claim.to_owned(), it)));
        issuer.sign(&claims)
    };
    let critical = json!({ "alg": "EdDSA", "crit": ["b64"] });
    let others = [
        ("no expiry", with("exp", None)),
        ("must be numbers", with("exp", Some(json!("never")))),
        ("has expired", with("exp", Some(json!(-1)))),
        ("not valid yet", with("nbf", Some(json!(NOW_S + 61)))),
        ("audience", with("aud", Some(json!("other")))),
        ("audience", with("aud", None)),
        ("issuer", with("iss", None)),
        ("no user name", with("sub", Some(json!("")))),
        ("no user name", with("sub", Some(json!(["root"])))),
        ("14336 bytes", with("groups", Some(json!("g".repeat(11_000))))),
        ("crit", encode(&critical, &claims("ann", NOW_S + 1), |_| Vec::new())),
        ("three parts", format!("{valid}.part-four.part-five")),
        ("header is not", format!("%{valid}")),
        ("signature", valid[..valid.len() - 4].to_owned()),
    ];
    for (expected, token) in issuer.invalid_tokens("ann", NOW_S).into_iter().chain(others) {
        let error = Error::from(user(&verifier, &token).unwrap_err());
        assert!(error.message.contains(expected), "{expected}: {error}");
        assert_eq!(error.code, ErrorCode::Unauthenticated);
        let shown = format!("{error:?} {verifier:?}");
        assert!(token.split('.').all(|part| part.is_empty() || !shown.contains(part)), "{shown}");
    }
    let hmac = encode(&json!({ "alg": "HS256" }), &claims("ann", NOW_S + 1), |_| Vec::new());
    assert_eq!(user(&verifier, &hmac), Err(JwtError::Algorithm));
    for (claim, value) in
        [("aud", json!(AUDIENCE)), ("nbf", json!(NOW_S + 60)), ("exp", json!(1e30))]
    {
        assert_eq!(user(&verifier, &with(claim, Some(value))).unwrap(), "ann", "{claim}");
    }
    let login = verifier.verify(valid.as_bytes(), None).unwrap();
    assert_eq!(format!("{login:?}"), "JwtLogin { user: \"ann\", .. }");
}

#[test]
fn etcd_token_needs_its_own_policy() {
    let issuer = Issuer::new(1);
    let token = issuer.sign(&json!({ "username": "a b", "revision": 3 }));
    assert_eq!(user(&issuer.verifier(), &token), Err(JwtError::Issuer));
    let user_claim = "username".to_owned();
    let policy =
        Policy { issuer: None, audience: None, user_claim, requires_expiry: false, ..policy() };
    let verifier = Verifier::new(policy, keys(&issuer.pem()), NOW_MS);
    assert_eq!(user(&verifier, &token).unwrap(), "etcd:a%20b");
    let expired = issuer.sign(&json!({ "username": "ann", "exp": 1 }));
    assert_eq!(user(&verifier, &expired), Err(JwtError::Expired));
}

#[test]
fn login_ends_at_its_expiry_and_the_token_is_then_unauthenticated() {
    let issuer = Issuer::new(1);
    let (verifier, token) = (issuer.verifier(), issuer.token("ann", NOW_S + 1));
    let login = verifier.verify(token.as_bytes(), None).unwrap();
    verifier.advance(NOW_MS + 999);
    assert!(!login.has_ended());
    verifier.advance(NOW_MS + 1_000);
    assert!(login.has_ended());
    let refusal = Error::from(user(&verifier, &token).unwrap_err());
    assert_eq!(refusal.code, ErrorCode::Unauthenticated);
}

#[test]
fn removing_a_key_ends_only_its_own_logins() {
    let (old, new) = (Issuer::new(1), Issuer::new(2));
    let tokens = [&old, &new].map(|issuer| issuer.token("ann", NOW_S + 3_600));
    let verifier = old.verifier();
    assert_eq!(user(&verifier, &tokens[1]), Err(JwtError::Signature));
    verifier.set_keys(keys(&[old.pem(), new.pem()].concat()));
    let logins = tokens.each_ref().map(|it| verifier.verify(it.as_bytes(), None).unwrap());
    verifier.set_keys(keys(&new.pem()));
    assert_eq!(logins.each_ref().map(|login| login.has_ended()), [true, false]);
    assert_eq!(user(&verifier, &tokens[0]), Err(JwtError::Signature));
    verifier.set_keys(keys(&jwks(&[])));
    assert!(logins[1].has_ended());
}

/// Regression: no metric showed that the issuer had begun to sign with a key that the node lacked.
#[test]
fn only_tokens_without_a_matching_key_count_as_unknown_keys() {
    let issuer = Issuer::new(1);
    let verifier = issuer.verifier();
    for (_, token) in issuer.invalid_tokens("ann", NOW_S) {
        user(&verifier, &token).unwrap_err();
    }
    assert_eq!(verifier.unknown_keys(), 0);
    verifier.set_keys(keys(&jwks(&[])));
    assert_eq!(user(&verifier, &issuer.token("ann", NOW_S + 1)), Err(JwtError::UnknownKey));
    assert_eq!(verifier.unknown_keys(), 1);
}

/// Applies `change` while another thread checks the signature of a valid token, and returns that
/// thread's result. The thread verifies new tokens until the caller finds it in such a check.
fn verify_during(change: impl FnOnce(&mut Tables, &str)) -> Result<Arc<JwtLogin>, JwtError> {
    let issuer = Issuer::new(1);
    let (verifier, is_changed) = (issuer.verifier(), AtomicBool::new(false));
    let token = |number: u64| issuer.token(&number.to_string(), NOW_S + 1);
    thread::scope(|scope| {
        let client = scope.spawn(|| {
            let mut results = (0..200_000).map(|it| verifier.verify(token(it).as_bytes(), None));
            results.find(|_| is_changed.load(Ordering::SeqCst))
        });
        while !client.is_finished() {
            thread::yield_now();
            let mut tables = verifier.tables.lock();
            let accepted = verifier.checks[0].load(Ordering::SeqCst);
            // The client has taken the keys, and has not stored its login yet.
            if Arc::strong_count(&tables.keys) > 1 && tables.logins.len() as u64 == accepted {
                change(&mut tables, &token(accepted));
                is_changed.store(true, Ordering::SeqCst);
                break;
            }
        }
        client.join().unwrap().expect("the change overlaps a signature check")
    })
}

#[test]
fn token_that_expires_or_loses_its_key_during_its_check_is_refused() {
    let expired = verify_during(|tables, _| tables.now_ms += 1_000);
    assert_eq!(expired, Err(JwtError::Expired));
    assert_eq!(verify_during(|tables, _| tables.keys = Arc::default()), Err(JwtError::UnknownKey));
}

/// The verifier ends only the login that it has stored, so a second one would never expire.
#[test]
fn concurrent_checks_of_a_token_share_one_login() {
    let (other, mut first) = (Issuer::new(1).verifier(), None);
    let second = verify_during(|tables, token| {
        first = other.verify(token.as_bytes(), None).ok();
        tables.logins.append(&mut other.tables.lock().logins);
    });
    assert_eq!(second, Ok(first.unwrap()));
}

#[test]
fn end_of_a_login_reaches_every_connection_and_waiter() {
    let (login, mut cx) =
        (JwtLogin::new("ann".to_owned(), false), Context::from_waker(Waker::noop()));
    // With this many connections, the login prunes its list of them.
    let queues: Vec<_> = (0..20).map(|id| Arc::new(ClientQueue::new(ClientId(id)))).collect();
    for queue in &queues {
        login.wake_at_end(queue);
    }
    for _ in 0..1_000 {
        login.wake_at_end(&queues[0]);
    }
    assert!(Arc::weak_count(&queues[0]) < 100, "repeated logins accumulate");
    let mut early = pin!(login.ended());
    assert!(early.as_mut().poll(&mut cx).is_pending());
    login.end();
    assert!(queues.iter().all(|queue| queue.poll_ready(&mut cx).is_ready()));
    assert!(early.poll(&mut cx).is_ready() && pin!(login.ended()).poll(&mut cx).is_ready());
}

/// Only signature checks are throttled, so nothing would limit the number of such tokens.
#[test]
fn token_that_needs_no_signature_check_is_not_remembered() {
    let (verifier, token) = (verifier(&jwks(&[])), Issuer::new(1).token("ann", NOW_S + 1));
    assert_eq!(user(&verifier, &token), Err(JwtError::UnknownKey));
    assert!(verifier.tables.lock().failed_tokens.is_empty());
}

#[test]
fn bad_signatures_delay_only_the_new_tokens_of_their_own_host() {
    let (issuer, forger) = (Issuer::new(1), Issuer::new(2));
    let verifier = issuer.verifier();
    let check = |issuer: &Issuer, name: &str, host: u8| {
        let token = issuer.token(name, NOW_S + 60);
        verifier.verify(token.as_bytes(), Some([10, 0, 0, host].into())).err()
    };
    for _ in 0..2 * FAILED_CHECKS_MAX {
        assert_eq!(check(&forger, "repeated", 1), Some(JwtError::Signature));
    }
    assert_eq!(check(&issuer, "known", 1), None, "a repeated token counts once");
    for number in 1..FAILED_CHECKS_MAX {
        assert_eq!(check(&forger, &number.to_string(), 1), Some(JwtError::Signature));
    }
    verifier.advance(NOW_MS + 999);
    assert_eq!(check(&issuer, "new", 1), Some(JwtError::Throttled));
    assert_eq!([check(&issuer, "known", 1), check(&issuer, "other", 2)], [None, None]);
    verifier.advance(NOW_MS + 1_000);
    assert_eq!(check(&issuer, "new", 1), None);
    let counts = [("accepted", 4), ("expired", 0), ("rejected", 191), ("throttled", 1)];
    assert_eq!(verifier.checks().collect::<Vec<_>>(), counts);
}

#[test]
fn full_cache_keeps_only_the_logins_in_use() {
    let issuer = Issuer::new(1);
    let verifier = issuer.verifier();
    let log_in = |number: usize| {
        verifier.verify(issuer.token(&number.to_string(), NOW_S + 1).as_bytes(), None).unwrap()
    };
    let in_use = log_in(0);
    (1..=CACHED_LOGINS_MAX).for_each(|number| drop(log_in(number)));
    verifier.advance(NOW_MS);
    assert_eq!(verifier.tables.lock().logins.len(), 1);
    assert_eq!(log_in(0), in_use);
}

#[test]
fn jwt_decode_corpus_yields_keys_logins_or_errors() {
    support::corpus::replay("jwt_decode", 5, jwt_decode);
    assert_eq!(keys(&corpus("jwks")).into_keys().len(), 3);
}
