//! Runs the `kafka_requests` fuzz target on its corpus.

use bytes::Bytes;
use kafka::fuzzing::kafka_requests;
use kafka::simulated::frame;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{
    ApiVersionsRequest, CreateTopicsRequest, GroupId, InitProducerIdRequest, JoinGroupRequest,
    MetadataRequest, OffsetFetchRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use protocol::RecordsHeader;

use crate::harness::{encode, fetch_request, name, produce_request, records};

const TARGET: &str = "kafka_requests";

fn seeds() -> [(&'static str, Vec<u8>); 4] {
    let requests = |frames: &[Bytes]| [&[0], &frames.concat()[..]].concat();
    let mut records = records(&["a", "b"]);
    (records[1].key, records[1].headers) = (Some("k".into()), [("h".into(), None)].into());
    let batch = encode(&records);
    let topic = CreatableTopic::default()
        .with_name(name("t"))
        .with_num_partitions(2)
        .with_replication_factor(1);
    let messages = [
        frame(3, 1, &ApiVersionsRequest::default()),
        frame(4, 2, &CreateTopicsRequest::default().with_topics(vec![topic])),
        frame(4, 3, &InitProducerIdRequest::default().with_transactional_id(None)),
        frame(8, 4, &produce_request("t", 1, batch.clone())),
        frame(11, 5, &fetch_request("t", &[(0, 0), (1, 1)])),
        frame(8, 6, &MetadataRequest::default().with_topics(None)),
    ];
    let join = JoinGroupRequest::default()
        .with_group_id(GroupId("g".into()))
        .with_session_timeout_ms(10_000)
        .with_protocol_type("consumer".into())
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name("range".into())]);
    let offsets =
        OffsetFetchRequest::default().with_group_id(join.group_id.clone()).with_topics(None);
    let login = [
        frame(1, 1, &SaslHandshakeRequest::default().with_mechanism("OAUTHBEARER".into())),
        frame(
            1,
            2,
            &SaslAuthenticateRequest::default()
                .with_auth_bytes("n,,\x01auth=Bearer a\x01\x01".into()),
        ),
    ];
    [
        ("messages", requests(&messages)),
        ("group", requests(&[frame(7, 1, &offsets), frame(3, 2, &join)])),
        ("login", requests(&login)),
        ("batch", [&[1], &batch[RecordsHeader::ATTRIBUTES_OFFSET..]].concat()),
    ]
}

#[test]
fn corpus_is_served_and_releases_its_memory() {
    if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        std::fs::create_dir_all(support::corpus::dir(TARGET)).unwrap();
        for (name, input) in seeds() {
            std::fs::write(support::corpus::dir(TARGET).join(name), input).unwrap();
        }
    }
    support::corpus::replay(TARGET, seeds().len(), kafka_requests);
}

#[test]
fn seeds_with_one_changed_byte_are_served() {
    for (name, seed) in seeds() {
        for position in (1..seed.len()).step_by(if name == "batch" { 1 } else { 7 }) {
            let mut input = seed.clone();
            input[position] ^= [0x01, 0x80, 0xff][position % 3];
            kafka_requests(&input);
        }
    }
}
