//! SASL, and the permissions on topics.

use std::num::NonZeroU32;

use aws_lc_rs::{digest, hmac, pbkdf2};
use data_encoding::BASE64;
use kafka_protocol::ResponseError::{
    ClusterAuthorizationFailed, CoordinatorLoadInProgress, IllegalSaslState,
    SaslAuthenticationFailed, TopicAuthorizationFailed, UnknownTopicOrPartition,
    UnsupportedSaslMechanism,
};
use kafka_protocol::messages::{
    ApiVersionsRequest, FetchRequest, InitProducerIdRequest, MetadataRequest,
    SaslAuthenticateRequest, SaslHandshakeRequest,
};
use protocol::{Operation, Origin, Request};
use service::{Api, Topics};
use state::Record;
use support::password::{PasswordHash, ScramHash, ScramKeys, scram_verifier};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::Instant;

use crate::harness::{
    Brokers, Connection, OK, Verb, describe, encode, fetch, fetch_request, log_in, produce,
    records, run, wait_ms,
};
use crate::warnings::Warnings;

const SHA_256: &str = "SCRAM-SHA-256";
const SHA_512: &str = "SCRAM-SHA-512";

async fn handshake(client: &mut Connection, version: i16, mechanism: &'static str) -> i16 {
    let request = SaslHandshakeRequest::default().with_mechanism(mechanism.into());
    client.call(version, &request).await.unwrap().error_code
}

async fn authenticate(brokers: &Brokers, mechanism: &'static str, token: &str) -> (i16, bool) {
    let client = &mut brokers.client();
    assert_eq!(handshake(client, 1, mechanism).await, OK);
    let request = SaslAuthenticateRequest::default().with_auth_bytes(token.to_owned().into());
    (client.call(0, &request).await.unwrap().error_code, topics(client).await.is_some())
}

/// Lists the topics, or returns `None` if the node closes the connection.
async fn topics(client: &mut Connection) -> Option<Vec<String>> {
    let response = client.call(8, &MetadataRequest::default().with_topics(None)).await.ok()?;
    Some(response.topics.into_iter().map(|it| it.name.unwrap().to_string()).collect())
}

async fn administer(brokers: &Brokers, request: Request) {
    brokers.service(brokers.leader()).connect_front_end(Api::Native).call(request).await.unwrap();
}

/// Stores a password with its SCRAM verifier.
async fn set_password(brokers: &Brokers, user: &str, password: &str) {
    let hash = PasswordHash::bcrypt(password, [1; 16]).unwrap().to_bytes();
    let verifier = scram_verifier(password, &hash);
    let records = Record::scram_parts(user, &verifier).chain([(Record::User(user).to_key(), hash)]);
    let operations = records.map(|(key, value)| Operation::put(key, value)).collect();
    administer(brokers, Request::Transaction { origin: Origin::NONE, operations }).await;
}

/// Returns the value of an attribute of a SCRAM message.
fn attribute<'a>(message: &'a str, prefix: &str) -> &'a str {
    message.split(',').find_map(|it| it.strip_prefix(prefix)).unwrap()
}

/// Computes a client's final message, and the reply that it expects.
fn prove(
    mechanism: &str,
    password: &str,
    [first_bare, challenge, without_proof]: [&str; 3],
) -> (String, String) {
    let (derivation, mac) = if mechanism == SHA_256 {
        (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256)
    } else {
        (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512)
    };
    let sign = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(mac, key), text.as_bytes()).as_ref().to_vec()
    };
    let salt = BASE64.decode(attribute(challenge, "s=").as_bytes()).unwrap();
    let iterations = attribute(challenge, "i=").parse().unwrap();
    let mut salted = vec![0; mac.digest_algorithm().output_len()];
    pbkdf2::derive(derivation, iterations, &salt, password.as_bytes(), &mut salted);
    let signed = format!("{first_bare},{challenge},{without_proof}");
    let key = sign(&salted, "Client Key");
    let signature = sign(digest::digest(mac.digest_algorithm(), &key).as_ref(), &signed);
    let proof: Vec<u8> = key.iter().zip(signature).map(|(a, b)| a ^ b).collect();
    let expected = BASE64.encode(&sign(&sign(&salted, "Server Key"), &signed));
    (format!("{without_proof},p={}", BASE64.encode(&proof)), format!("v={expected}"))
}

/// Sends a SASL message, and returns the reply or the text of the refusal.
async fn send_sasl(client: &mut Connection, message: &str) -> Result<String, String> {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.to_owned().into());
    let response = client.call(1, &request).await.map_err(|_| "closed")?;
    if response.error_code == OK {
        return Ok(String::from_utf8(response.auth_bytes.into()).unwrap());
    }
    assert_eq!(response.error_code, SaslAuthenticationFailed.code());
    assert_eq!(topics(client).await, None);
    Err(response.error_message.unwrap().to_string())
}

/// A SCRAM client that has received its challenge.
struct Scram {
    client: Connection,
    mechanism: &'static str,
    first_bare: String,
    challenge: String,
}

impl Scram {
    async fn start(mut client: Connection, mechanism: &'static str, user: &str) -> Scram {
        assert_eq!(handshake(&mut client, 1, mechanism).await, OK);
        let first_bare = format!("n={user},r=abc");
        let challenge = send_sasl(&mut client, &format!("n,,{first_bare}")).await.unwrap();
        Scram { client, mechanism, first_bare, challenge }
    }

    async fn finish(&mut self, password: &str) -> Result<(), String> {
        self.finish_with(password, "c=biws,r=NONCE").await
    }

    /// Sends a final message with a proof that covers `template`.
    async fn finish_with(&mut self, password: &str, template: &str) -> Result<(), String> {
        let without_proof = template.replace("NONCE", attribute(&self.challenge, "r="));
        let (last, expected) =
            prove(self.mechanism, password, [&self.first_bare, &self.challenge, &without_proof]);
        assert_eq!(send_sasl(&mut self.client, &last).await?, expected);
        assert!(topics(&mut self.client).await.is_some());
        Ok(())
    }
}

async fn scram_login(brokers: &Brokers, user: &str, password: &str) -> Result<(), String> {
    Scram::start(brokers.client(), SHA_256, user).await.finish(password).await
}

async fn init_producer_id(client: &mut Connection) -> i16 {
    let request = InitProducerIdRequest::default().with_transactional_id(None);
    client.call(4, &request).await.unwrap().error_code
}

#[test]
fn clients_must_log_in_once_the_cluster_has_users() {
    run(1, async |brokers| {
        let earlier = &mut brokers.client();
        assert_eq!(topics(earlier).await, Some(vec![]));
        brokers.add_user("ann", &[]).await;
        assert_eq!(topics(earlier).await, None);
        let mut client = brokers.client();
        assert_eq!(client.call(3, &ApiVersionsRequest::default()).await.unwrap().error_code, OK);
        assert_eq!(topics(&mut client).await, None);
        let silent = brokers.client();
        assert!(silent.served.await.unwrap().unwrap_err().to_string().contains("not logged in"));
    });
}

#[test]
fn client_that_needs_no_login_may_stay_idle() {
    run(1, async |brokers| {
        let client = &mut brokers.client();
        client.call(3, &ApiVersionsRequest::default()).await.unwrap();
        wait_ms(40_000).await;
        assert_eq!(topics(client).await, Some(vec![]));
    });
}

#[test]
fn only_a_users_own_password_or_token_admits_a_client() {
    run(1, async |brokers| {
        brokers.add_user("ann", &[]).await;
        let key = Record::Token { hash: support::password::token_hash("abc"), user: "ann" }
            .to_key()
            .into();
        administer(brokers, Request::Put { origin: Origin::NONE, key, value: "".into() }).await;
        for (mechanism, token, is_valid) in [
            ("PLAIN", "ann\0ann\0secret", true),
            ("PLAIN", "\0ann\0wrong", false),
            ("PLAIN", "root\0ann\0secret", false),
            ("PLAIN", "", false),
            ("OAUTHBEARER", "n,,\x01auth=Bearer abc\x01\x01", true),
            ("OAUTHBEARER", "n,,\x01auth=Bearer abd\x01\x01", false),
            ("OAUTHBEARER", "n,,\x01auth=Basic abc\x01\x01", false),
        ] {
            let code = if is_valid { OK } else { SaslAuthenticationFailed.code() };
            assert_eq!(
                authenticate(brokers, mechanism, token).await,
                (code, is_valid),
                "{token:?}"
            );
        }
    });
}

#[test]
fn first_handshake_version_takes_a_bare_credential() {
    run(1, async |brokers| {
        brokers.add_user("ann", &[]).await;
        let client = &mut brokers.client();
        assert_eq!(handshake(client, 0, "PLAIN").await, OK);
        client.stream.write_all(b"\0\0\0\x0b\0ann\0secret").await.unwrap();
        assert_eq!(client.stream.read_u32().await.unwrap(), 0);
        assert_eq!(topics(client).await, Some(vec![]));
    });
}

#[test]
fn sasl_request_that_is_out_of_place_is_refused() {
    run(1, async |brokers| {
        assert_eq!(
            handshake(&mut brokers.client(), 1, "GSSAPI").await,
            UnsupportedSaslMechanism.code()
        );
        let early = brokers.client().call(1, &SaslAuthenticateRequest::default()).await.unwrap();
        assert_eq!(early.error_code, IllegalSaslState.code());
        let unfinished = &mut brokers.client();
        handshake(unfinished, 1, "PLAIN").await;
        assert_eq!(topics(unfinished).await, None);
        brokers.add_user("ann", &[]).await;
        let client = &mut brokers.client();
        assert_eq!(log_in(client, "ann", "secret").await, OK);
        assert_eq!(handshake(client, 1, "PLAIN").await, IllegalSaslState.code());
    });
}

#[test]
fn permissions_on_a_prefix_decide_what_a_client_sees_writes_and_reads() {
    run(3, async |brokers| {
        describe(&mut brokers.client(), "hidden", true).await;
        brokers.add_user("writer", &[(Verb::Write, "t/")]).await;
        brokers.add_user("reader", &[(Verb::Read, "t/")]).await;
        let (writer, reader) =
            (&mut brokers.client_of("writer").await, &mut brokers.client_of("reader").await);
        let (denied, batch) = (TopicAuthorizationFailed.code(), encode(&records(&["a"])));
        assert_eq!(describe(reader, "t", true).await.error_code, UnknownTopicOrPartition.code());
        assert_eq!(describe(writer, "t", true).await.error_code, OK);
        assert_eq!(produce(writer, "t", 0, batch.clone()).await, Ok(0));
        assert_eq!(produce(reader, "t", 0, batch.clone()).await, Err(denied));
        assert_eq!(fetch(reader, "t", 0, 0).await.error_code, OK);
        assert_eq!(fetch(writer, "t", 0, 0).await.error_code, denied);
        assert_eq!(topics(writer).await.unwrap(), ["t"]);
        // No answer tells whether a topic exists.
        for topic in ["hidden", "missing"] {
            assert_eq!(describe(writer, topic, true).await.error_code, denied);
            assert_eq!(produce(writer, topic, 9, batch.clone()).await, Err(denied));
            assert_eq!(fetch(reader, topic, 9, 0).await.error_code, denied);
        }
    });
}

#[test]
fn waiting_fetch_of_a_deleted_user_gets_no_message() {
    run(1, async |brokers| {
        brokers.add_user("writer", &[(Verb::Write, "t/")]).await;
        brokers.add_user("reader", &[(Verb::Read, "t/")]).await;
        let (writer, reader) =
            (&mut brokers.client_of("writer").await, &mut brokers.client_of("reader").await);
        describe(writer, "t", true).await;
        let request = fetch_request("t", &[(0, 0)]).with_min_bytes(1).with_max_wait_ms(5_000);
        reader.send(11, &request).await.unwrap();
        wait_ms(100).await;
        let key = Record::User("reader").to_key().into();
        administer(brokers, Request::Delete { origin: Origin::NONE, key }).await;
        produce(writer, "t", 0, encode(&records(&["a"]))).await.unwrap();
        let (_, response) = reader.receive::<FetchRequest>(11).await.unwrap();
        assert_eq!(response.responses[0].partitions[0].records, Some("".into()));
        assert_eq!(topics(reader).await, None);
    });
}

#[test]
fn scram_matches_the_example_of_rfc_7677() {
    let (salt, proof) =
        ("W22ZaJ0SNY7soEsUEjb6gQ==", "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
    let signature = "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
    let nonce = "rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let (challenge, without_proof) =
        (format!("r={nonce},s={salt},i=4096"), format!("c=biws,r={nonce}"));
    let messages = ["n=user,r=rOprNGfwEbeRWgbNEkqO", &challenge, &without_proof];
    let expected = (format!("{without_proof},p={proof}"), format!("v={signature}"));
    assert_eq!(prove(SHA_256, "pencil", messages), expected);

    let [salt, proof] = [salt, proof].map(|it| BASE64.decode(it.as_bytes()).unwrap());
    let iterations = NonZeroU32::new(4096).unwrap();
    let keys = ScramKeys::derive(ScramHash::Sha256, "pencil", salt.try_into().unwrap(), iterations);
    let signed = messages.join(",").into_bytes();
    assert!(keys.verify(&signed, &proof));
    assert!(!keys.verify(&signed, &proof[..31]) && !keys.verify(&signed, &proof.repeat(2)));
    assert_eq!(BASE64.encode(&keys.server_signature(&signed)), signature);
}

#[test]
fn scram_admits_a_user_with_either_hash_and_either_handshake_version() {
    run(1, async |brokers| {
        set_password(brokers, "a=2C,b", "s\u{e9}cret").await;
        for mechanism in [SHA_256, SHA_512] {
            let scram = &mut Scram::start(brokers.client(), mechanism, "a=3D2C=2Cb").await;
            assert_eq!(scram.finish("s\u{e9}cret").await, Ok(()));

            let client = &mut brokers.client();
            assert_eq!(handshake(client, 0, mechanism).await, OK);
            let mut exchange = async |message: &str| {
                client.stream.write_u32(message.len().try_into().unwrap()).await.unwrap();
                client.stream.write_all(message.as_bytes()).await.unwrap();
                let mut reply = vec![0; client.stream.read_u32().await.unwrap() as usize];
                client.stream.read_exact(&mut reply).await.unwrap();
                String::from_utf8(reply).unwrap()
            };
            let (header, bare) = ("y,a=a=3D2C=2Cb,", "n=a=3D2C=2Cb,r=abc,extension=ignored");
            let challenge = exchange(&format!("{header}{bare}")).await;
            let (binding, nonce) = (BASE64.encode(header.as_bytes()), attribute(&challenge, "r="));
            let without_proof = format!("c={binding},r={nonce}");
            let (last, expected) =
                prove(mechanism, "s\u{e9}cret", [bare, &challenge, &without_proof]);
            assert_eq!(exchange(&last).await, expected);
            assert_eq!(topics(client).await, Some(vec![]));
        }
    });
}

#[test]
fn scram_does_not_tell_a_wrong_password_from_an_old_one_or_an_unknown_user() {
    run(3, async |brokers| {
        let warnings = Warnings::capture();
        set_password(brokers, "ann", "other").await;
        brokers.add_user("old", &[]).await;
        let mut seen = Vec::new();
        for user in ["ann", "old", "missing"] {
            let scram = &mut Scram::start(brokers.client(), SHA_256, user).await;
            let started = Instant::now();
            let error = scram.finish("secret").await.unwrap_err();
            assert!(error.contains("predates SCRAM") && error.contains("set again"), "{error}");
            assert!(started.elapsed().as_millis() >= 250);

            brokers.add_user(&format!("a-{user}"), &[]).await;
            let again = Scram::start(brokers.connect(brokers.follower()), SHA_256, user).await;
            let [nonce, salt, iterations] =
                ["r=", "s=", "i="].map(|it| attribute(&scram.challenge, it).to_owned());
            assert_eq!(attribute(&again.challenge, "s="), salt);
            assert_ne!(attribute(&again.challenge, "r="), nonce);
            seen.push(((error, salt.len(), iterations), salt));
        }
        assert!(seen.iter().all(|it| it.0 == seen[0].0) && seen[1].1 != seen[2].1, "{seen:?}");
        for parts in [
            ["user=\"ann\"", "wrong user or password"],
            ["user=\"old\"", "refused: the password has no SCRAM verifier"],
            ["user=\"unknown\"", "wrong user or password"],
        ] {
            assert_eq!(warnings.count(&parts), 1, "{parts:?}");
        }
        set_password(brokers, "old", "secret").await;
        assert_eq!(scram_login(brokers, "old", "secret").await, Ok(()));
    });
}

#[test]
fn changed_password_ends_scram_logins_with_the_old_one() {
    run(1, async |brokers| {
        set_password(brokers, "ann", "first").await;
        let admitted = &mut Scram::start(brokers.client(), SHA_256, "ann").await;
        admitted.finish("first").await.unwrap();
        let unfinished = &mut Scram::start(brokers.client(), SHA_256, "ann").await;
        set_password(brokers, "ann", "second").await;
        assert_eq!(topics(&mut admitted.client).await, None);
        assert_eq!(unfinished.finish("first").await.unwrap_err(), "closed");
        assert!(scram_login(brokers, "ann", "first").await.unwrap_err().contains("wrong"));

        // A client of release 0.1.6 replaces only the hash. The old salt and key must not help.
        let earlier = &mut Scram::start(brokers.client(), SHA_256, "ann").await;
        earlier.finish("second").await.unwrap();
        brokers.add_user("ann", &[]).await;
        let later = Scram::start(brokers.client(), SHA_256, "ann").await;
        assert_ne!(attribute(&later.challenge, "s="), attribute(&earlier.challenge, "s="));
        assert!(scram_login(brokers, "ann", "second").await.unwrap_err().contains("set again"));
    });
}

#[test]
fn scram_client_of_a_new_user_may_try_again() {
    run(1, async |brokers| {
        let early = &mut Scram::start(brokers.client(), SHA_256, "ann").await;
        set_password(brokers, "ann", "secret").await;
        assert_eq!(early.finish("secret").await.unwrap_err(), "closed");
    });
}

#[test]
fn wrong_scram_proofs_are_throttled_together_with_wrong_passwords() {
    run(1, async |brokers| {
        set_password(brokers, "ann", "secret").await;
        scram_login(brokers, "ann", "secret").await.unwrap();
        for _ in 0..7 {
            let Scram { client, challenge, .. } =
                &mut Scram::start(brokers.client(), SHA_256, "ann").await;
            let last = format!("c=biws,r={},p=AAAA", attribute(challenge, "r="));
            assert!(send_sasl(client, &last).await.unwrap_err().contains("wrong"));
        }
        let started = Instant::now();
        scram_login(brokers, "ann", "secret").await.unwrap();
        assert!(started.elapsed().as_millis() < 100, "a known password is not delayed");
        let client = &mut brokers.client();
        handshake(client, 1, "PLAIN").await;
        assert_eq!(send_sasl(client, "\0ann\0wrong").await.unwrap_err(), "closed");
        let started = Instant::now();
        scram_login(brokers, "ann", "wrong").await.unwrap_err();
        assert!(started.elapsed().as_millis() >= 400);
    });
}

#[test]
fn malformed_scram_message_is_refused() {
    run(1, async |brokers| {
        set_password(brokers, "ann", "secret").await;
        for first in [
            "",
            "n,,",
            "n,,n=ann",
            "n,,n=ann,r=",
            "n,,n=,r=abc",
            "n,,n=ann,r=a c",
            "n,,r=abc,n=ann",
            "n,,n=a=nn,r=abc",
            "n,,m=future,n=ann,r=abc",
            "n,a=root,n=ann,r=abc",
            "p=tls-unique,,n=ann,r=abc",
            &format!("n,,n=ann,r={}", "a".repeat(3_000)),
        ] {
            let client = &mut brokers.client();
            handshake(client, 1, SHA_256).await;
            assert!(send_sasl(client, first).await.unwrap_err().contains("malformed"), "{first}");
        }
        for last in ["", "c=biws,r=NONCE", "c=biws,r=NONCE,p=!", "r=NONCE,p=AAAA", "n,,n=ann,r=a"] {
            let Scram { client, challenge, .. } =
                &mut Scram::start(brokers.client(), SHA_256, "ann").await;
            let last = last.replace("NONCE", attribute(challenge, "r="));
            assert!(send_sasl(client, &last).await.unwrap_err().contains("malformed"), "{last}");
        }
        let unfinished = &mut Scram::start(brokers.client(), SHA_256, "ann").await;
        assert_eq!(topics(&mut unfinished.client).await, None);
    });
}

#[test]
fn scram_proof_must_repeat_the_nonce_and_the_header() {
    run(1, async |brokers| {
        set_password(brokers, "ann", "secret").await;
        for (template, is_valid) in [
            ("c=biws,r=abc", false),
            ("c=biws,r=NONCEx", false),
            ("c=biws,r=xNONCE", false),
            ("c=eSws,r=NONCE", false),
            // Older releases of librdkafka send this form.
            ("c=biws,r=abcNONCE", true),
        ] {
            let scram = &mut Scram::start(brokers.client(), SHA_256, "ann").await;
            let result = scram.finish_with("secret", template).await;
            let expected = if is_valid { Ok(()) } else { Err(true) };
            assert_eq!(result.map_err(|it| it.contains("wrong nonce")), expected, "{template}");
        }
    });
}

/// Regression test: any user could get a producer ID, and so append to the log of those IDs.
#[test]
fn producer_id_needs_write_on_some_topic() {
    run(1, async |brokers| {
        let consumer = [(Verb::Read, ""), (Verb::Write, "@group/"), (Verb::Write, "t/consumers/")];
        brokers.add_user("consumer", &consumer).await;
        let client = &mut brokers.client_of("consumer").await;
        assert_eq!(init_producer_id(client).await, ClusterAuthorizationFailed.code());
        assert_eq!(Topics::of(&brokers.service(1)).version(b"@producer-ids"), None);
        for (user, prefix) in [("a", "t/"), ("b", "t/3"), ("c", "team-"), ("d", "")] {
            brokers.add_user(user, &[(Verb::Write, prefix)]).await;
            assert_eq!(init_producer_id(&mut brokers.client_of(user).await).await, OK, "{prefix}");
        }
        brokers.add_user("consumer", &[(Verb::Write, "t/")]).await;
        assert_eq!(init_producer_id(&mut brokers.client_of("consumer").await).await, OK);
    });
}

/// Regression test: producers retried forever, and the node's log did not say why.
#[test]
fn failure_to_assign_a_producer_id_is_logged() {
    run(1, async |brokers| {
        let warnings = Warnings::capture();
        let key = Record::Quota { is_znode: false, name: b"@" }.to_key().into();
        let value = vec![0; 16].into();
        administer(brokers, Request::Put { origin: Origin::NONE, key, value }).await;
        let client = &mut brokers.client();
        for _ in 0..3 {
            assert_eq!(init_producer_id(client).await, CoordinatorLoadInProgress.code());
        }
        assert_eq!(warnings.count(&["cannot assign a Kafka producer ID", "quota"]), 1);
    });
}
