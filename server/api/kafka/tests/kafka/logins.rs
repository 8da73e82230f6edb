//! SASL, and the permissions on topics.

use kafka_protocol::ResponseError::{
    IllegalSaslState, SaslAuthenticationFailed, TopicAuthorizationFailed, UnknownTopicOrPartition,
    UnsupportedSaslMechanism,
};
use kafka_protocol::messages::{
    ApiVersionsRequest, FetchRequest, MetadataRequest, SaslAuthenticateRequest,
    SaslHandshakeRequest,
};
use protocol::{Origin, Request};
use service::Api;
use state::Record;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::harness::{
    Brokers, Connection, OK, Verb, describe, encode, fetch, fetch_request, log_in, produce,
    records, run, wait_ms,
};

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
