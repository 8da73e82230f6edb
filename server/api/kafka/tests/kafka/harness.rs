//! A simulated cluster with a Kafka port on each node, and the requests that most tests need.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
pub(crate) use kafka::simulated::Connection;
use kafka::{Options, Server};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    FetchRequest, MetadataRequest, ProduceRequest, SaslAuthenticateRequest, SaslHandshakeRequest,
    TopicName,
};
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use protocol::{Error, KeyRange, LogRequest, LogResponse, Origin, Request};
use service::cluster::Upkeep;
use service::simulated::Cluster;
use service::{Api, Op, OpResult, Output, Service, Topics};
pub(crate) use state::Verb;
use state::{Grant, Record as AccessRecord, ResourceKind, Verbs};
use support::password::PasswordHash;
use tokio::time::{sleep, timeout};

/// The code of a response without an error.
pub(crate) const OK: i16 = 0;

pub(crate) struct Brokers {
    cluster: RefCell<Cluster>,
    servers: RefCell<BTreeMap<u64, Arc<Server>>>,
    options: Options,
}

/// Runs `test` on a new cluster of `nodes`, in simulated time.
pub(crate) fn run(nodes: u64, test: impl AsyncFnOnce(&Brokers)) {
    run_with(Cluster::start(nodes), nodes, |_| {}, test);
}

/// Like [`run`], with another cluster or other options.
pub(crate) fn run_with(
    cluster: Cluster,
    nodes: u64,
    configure: impl FnOnce(&mut Options),
    test: impl AsyncFnOnce(&Brokers),
) {
    let mut options = Options::new(String::new());
    configure(&mut options);
    let brokers = Brokers { cluster: cluster.into(), servers: RefCell::default(), options };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
        (1..=nodes).for_each(|node| brokers.open_port(node));
        let steps = async {
            loop {
                brokers.cluster().step();
                sleep(Duration::from_millis(1)).await;
            }
        };
        let test = async {
            // Let the nodes announce their addresses.
            wait_ms(50).await;
            test(&brokers).await;
        };
        tokio::select! {
            biased;
            result = timeout(Duration::from_mins(20), test) => result.expect("the test has ended"),
            () = steps => {}
        }
    });
}

/// Returns `HOLDFAST_KAFKA_SEEDS` seeds, or else `count`, from `HOLDFAST_KAFKA_SEED` on.
pub(crate) fn seeds(count: u64) -> std::ops::Range<u64> {
    let setting = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = setting("HOLDFAST_KAFKA_SEED", 0);
    first..first + setting("HOLDFAST_KAFKA_SEEDS", count)
}

/// Lets simulated time pass.
pub(crate) async fn wait_ms(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

impl Brokers {
    pub(crate) fn cluster(&self) -> RefMut<'_, Cluster> {
        self.cluster.borrow_mut()
    }

    pub(crate) fn service(&self, node: u64) -> Arc<Service> {
        Arc::clone(self.cluster().service(node))
    }

    pub(crate) fn leader(&self) -> u64 {
        self.cluster().leader()
    }

    pub(crate) fn follower(&self) -> u64 {
        self.cluster().follower()
    }

    /// Returns the cluster time, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(&self) -> i64 {
        Topics::of(&self.service(self.leader())).now_ms().cast_signed()
    }

    pub(crate) fn connect(&self, node: u64) -> Connection {
        self.servers.borrow()[&node].connect(None)
    }

    /// Connects to the leader.
    pub(crate) fn client(&self) -> Connection {
        self.connect(self.leader())
    }

    /// Cuts the power of a node, and starts it again with its links and its port.
    pub(crate) fn restart(&self, node: u64) {
        self.cluster().restart(node);
        self.cluster().reconnect();
        self.open_port(node);
    }

    /// Executes a native request for logs as the administrator.
    pub(crate) async fn native(&self, request: LogRequest) -> Result<LogResponse, Error> {
        let mut handle = self.service(self.leader()).connect_front_end(Api::Native);
        handle.submit(1, Op::Log(request)).unwrap();
        let output = handle.next().await;
        if let Output::Reply { result: Err(error), .. } = output {
            return Err(error);
        }
        let Output::Value { value: OpResult::Log(response), .. } = output else {
            panic!("{output:?}")
        };
        Ok(response)
    }

    /// Adds a user with the password `secret`, and with verbs on prefixes. The first user turns
    /// access control on.
    pub(crate) async fn add_user(&self, user: &str, grants: &[(Verb, &str)]) {
        let hash = PasswordHash::bcrypt("secret", [0; 16]).unwrap().to_bytes();
        let mut records = vec![(AccessRecord::Member { user, role: user }.to_key(), Vec::new())];
        for (verb, prefix) in grants {
            let KeyRange { start, end } = KeyRange::prefix(prefix.to_string());
            let (verbs, over) = (Verbs::of([*verb]), ResourceKind::Keys);
            let grant = Grant { verbs, over, start: &start, end: end.as_deref() };
            records.push((AccessRecord::Grant { role: user, grant }.to_key(), Vec::new()));
        }
        records.push((AccessRecord::User(user).to_key(), hash));
        let mut handle = self.service(self.leader()).connect_front_end(Api::Native);
        for (key, value) in records {
            let put = Request::Put { origin: Origin::NONE, key: key.into(), value: value.into() };
            handle.call(put).await.unwrap();
        }
    }

    /// Connects to the leader as a user that [`Brokers::add_user`] has added.
    pub(crate) async fn client_of(&self, user: &str) -> Connection {
        let mut client = self.client();
        assert_eq!(log_in(&mut client, user, "secret").await, OK);
        client
    }

    fn open_port(&self, node: u64) {
        let (service, advertise) = (self.service(node), format!("node{node}:9092"));
        let upkeep = Upkeep::new(Arc::clone(&service), None);
        tokio::spawn(upkeep.with_kafka_address(Some(advertise.clone())).run());
        let server = Server::simulated(Options { advertise, ..self.options.clone() }, &service);
        self.servers.borrow_mut().insert(node, server);
    }
}

pub(crate) fn name(topic: &str) -> TopicName {
    TopicName(topic.to_owned().into())
}

/// Logs in with SASL PLAIN, and returns the error code.
pub(crate) async fn log_in(client: &mut Connection, user: &str, password: &str) -> i16 {
    let handshake = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
    assert_eq!(client.call(1, &handshake).await.unwrap().error_code, OK);
    let token = format!("\0{user}\0{password}").into();
    client
        .call(1, &SaslAuthenticateRequest::default().with_auth_bytes(token))
        .await
        .unwrap()
        .error_code
}

/// Asks for the metadata of a topic, which creates it if `may_create`.
pub(crate) async fn describe(
    client: &mut Connection,
    topic: &str,
    may_create: bool,
) -> MetadataResponseTopic {
    let topics = vec![MetadataRequestTopic::default().with_name(Some(name(topic)))];
    let request = MetadataRequest::default().with_topics(Some(topics));
    client
        .call(8, &request.with_allow_auto_topic_creation(may_create))
        .await
        .unwrap()
        .topics
        .remove(0)
}

/// Returns the records of a producer without an ID, with the timestamp 1,000.
pub(crate) fn records(values: &[&str]) -> Vec<Record> {
    let record = |(offset, value): (i32, &&str)| Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: offset.into(),
        sequence: offset - 1,
        timestamp: 1_000,
        key: None,
        value: Some(value.to_string().into()),
        headers: [].into(),
    };
    (0..).zip(values).map(record).collect()
}

/// Encodes records as one uncompressed batch, with the encoder of `kafka-protocol`.
pub(crate) fn encode(records: &[Record]) -> Bytes {
    let (mut out, options) =
        (BytesMut::new(), RecordEncodeOptions { version: 2, compression: Compression::None });
    RecordBatchEncoder::encode(&mut out, records, &options).unwrap();
    out.freeze()
}

pub(crate) fn produce_request(topic: &str, partition: i32, batch: Bytes) -> ProduceRequest {
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch));
    let topic = TopicProduceData::default().with_name(name(topic)).with_partition_data(vec![data]);
    ProduceRequest::default().with_acks(-1).with_topic_data(vec![topic])
}

/// Appends a batch, and returns its offset or the error code.
pub(crate) async fn produce(
    client: &mut Connection,
    topic: &str,
    partition: i32,
    batch: Bytes,
) -> Result<i64, i16> {
    let response = client.call(8, &produce_request(topic, partition, batch)).await.unwrap();
    let result = &response.responses[0].partition_responses[0];
    if result.error_code == OK { Ok(result.base_offset) } else { Err(result.error_code) }
}

/// Returns a fetch that does not wait, of partitions at offsets.
pub(crate) fn fetch_request(topic: &str, offsets: &[(i32, i64)]) -> FetchRequest {
    let partitions = offsets.iter().map(|&(partition, offset)| {
        let wanted = FetchPartition::default().with_partition(partition);
        wanted.with_fetch_offset(offset).with_partition_max_bytes(1 << 20)
    });
    let topic = FetchTopic::default().with_topic(name(topic)).with_partitions(partitions.collect());
    FetchRequest::default().with_topics(vec![topic])
}

pub(crate) async fn fetch(
    client: &mut Connection,
    topic: &str,
    partition: i32,
    offset: i64,
) -> PartitionData {
    let mut response =
        client.call(11, &fetch_request(topic, &[(partition, offset)])).await.unwrap();
    response.responses.remove(0).partitions.remove(0)
}

/// Decodes the fetched records, with the decoder of `kafka-protocol`.
pub(crate) fn decode(data: &PartitionData) -> Vec<Record> {
    assert_eq!(data.error_code, OK);
    let batches = RecordBatchDecoder::decode_all(&mut data.records.clone().unwrap()).unwrap();
    batches.into_iter().flat_map(|batch| batch.records).collect()
}

/// Returns the fetched records in the form `OFFSET:VALUE`.
pub(crate) fn values(data: &PartitionData) -> Vec<String> {
    let text =
        |it: Record| format!("{}:{}", it.offset, it.value.unwrap_or_default().escape_ascii());
    decode(data).into_iter().map(text).collect()
}
