//! The settings of the Kafka port.

use kafka::PARTITIONS_MAX;
use support::address::parse_endpoint;
use support::units::parse_duration;

use super::Setting;
use super::values::{number, path, size, switch};
use crate::config::listen::parse_list;

/// The largest retention limit. Kafka's topic settings are signed.
const RETENTION_MAX: u64 = i64::MAX.cast_unsigned();

/// The settings of the Kafka port, in the order in which the help lists them.
pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        flag: "kafka-listen",
        value_name: "ADDR,…",
        help: "Addresses to listen on for Kafka clients [default: disabled]",
        set: |draft, text| parse_list(text).map(|list| draft.config.kafka.listen = Some(list)),
    },
    Setting {
        flag: "kafka-advertise",
        value_name: "ADDR",
        help: "Address at which Kafka clients reach this node after their first connection; \
               Kafka's advertised.listeners [default: --kafka-listen, preferring an address \
               beyond loopback, with the host of --advertise in place of a wildcard]",
        set: |draft, text| advertised(text).map(|it| draft.config.kafka.options.advertise = it),
    },
    Setting {
        flag: "kafka-tls-cert",
        value_name: "FILE",
        help: "TLS certificate (PEM) for the Kafka port [default: --tls-cert]",
        set: |draft, text| path(text).map(|file| draft.kafka_tls.cert = Some(file)),
    },
    Setting {
        flag: "kafka-tls-key",
        value_name: "FILE",
        help: "Private key for --kafka-tls-cert [default: --tls-key]",
        set: |draft, text| path(text).map(|file| draft.kafka_tls.key = Some(file)),
    },
    Setting {
        flag: "kafka-tls-ca",
        value_name: "FILE",
        help: "CA certificate that verifies Kafka clients [default: --tls-ca]",
        set: |draft, text| path(text).map(|file| draft.kafka_tls.ca = Some(file)),
    },
    Setting {
        flag: "kafka-tls-crl",
        value_name: "FILE",
        help: "Revocation lists of --kafka-tls-ca, which apply like --tls-crl [default: none]",
        set: |draft, text| path(text).map(|file| draft.kafka_tls.crl = Some(file)),
    },
    Setting {
        flag: "kafka-client-certs",
        value_name: "MODE",
        help: "Whether Kafka clients must present a certificate: required, optional or off. \
               Clients that only log in with SASL need optional or off [default: required if the \
               Kafka port has a CA, otherwise off]",
        set: |draft, text| text.parse().map(|mode| draft.kafka_tls.client_certs = Some(mode)),
    },
    Setting {
        flag: "kafka-plaintext",
        value_name: "",
        help: "Serve the Kafka port without TLS, even on a non-loopback address or with \
               --tls-cert. Until authentication is enabled, anyone who can reach the port can read \
               and write all topics",
        set: |draft, text| switch(text).map(|is_set| draft.config.kafka.plaintext = is_set),
    },
    Setting {
        flag: "kafka-no-auto-create",
        value_name: "",
        help: "Do not create a topic on its first use; Kafka's auto.create.topics.enable=false",
        set: |draft, text| {
            switch(text).map(|is_set| draft.config.kafka.options.creates_topics = !is_set)
        },
    },
    Setting {
        flag: "kafka-partitions",
        value_name: "N",
        help: "Number of partitions of a new topic whose creator names none, up to 1024; Kafka's \
               num.partitions [default: 1]",
        set: |draft, text| {
            number(text, 1..=PARTITIONS_MAX).map(|it| draft.config.kafka.options.partitions = it)
        },
    },
    Setting {
        flag: "kafka-retention-age",
        value_name: "TIME",
        help: "How long a new topic without retention.ms keeps its messages; Kafka's \
               log.retention.ms [default: no limit]",
        set: |draft, text| age_ms(text).map(|ms| draft.config.kafka.options.retention.age_ms = ms),
    },
    Setting {
        flag: "kafka-retention-bytes",
        value_name: "BYTES",
        help: "Maximum size of each partition of a new topic without retention.bytes; Kafka's \
               log.retention.bytes [default: no limit]",
        set: |draft, text| {
            size(text, 1..=RETENTION_MAX).map(|it| draft.config.kafka.options.retention.bytes = it)
        },
    },
];

/// Parses `HOST:PORT`. A scheme is an error, because the client decides whether it uses TLS.
fn advertised(text: &str) -> Result<String, String> {
    if text.contains("://") {
        return Err("HOST:PORT, without a scheme or a listener name".to_owned());
    }
    parse_endpoint(text).map(|endpoint| endpoint.address)
}

fn age_ms(text: &str) -> Result<u64, String> {
    let ms = u64::try_from(parse_duration(text)?.as_millis()).ok();
    let allowed = "a time of at least 1ms, such as 168h";
    ms.filter(|ms| (1..=RETENTION_MAX).contains(ms)).ok_or_else(|| allowed.to_owned())
}
