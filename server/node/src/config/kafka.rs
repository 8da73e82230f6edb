//! The configuration of the Kafka port.

use std::path::PathBuf;

use tls::IdentityFiles;

use super::api_tls::{ApiTls, ApiTlsFiles};

/// The stored size of the largest record batch that Kafka admits by default.
pub(super) const BATCH_BYTES_MAX: usize = 1_048_588 + protocol::BATCH_OVERHEAD_BYTES;

/// The configuration of the port that serves Kafka's client protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KafkaConfig {
    /// The comma-separated addresses to listen on. `None` disables the port.
    pub listen: Option<String>,
    /// The TLS configuration. `None` makes the port plain TCP.
    pub tls: Option<ApiTls>,
    /// Whether the operator has explicitly chosen to serve the port without TLS.
    pub plaintext: bool,
    /// The advertised address, and the defaults of topics.
    pub options: kafka::Options,
}

impl Default for KafkaConfig {
    fn default() -> KafkaConfig {
        let options = kafka::Options::new(String::new());
        KafkaConfig { listen: None, tls: None, plaintext: false, options }
    }
}

impl KafkaConfig {
    /// The address at which Kafka clients reach this node; `None` if the port is disabled.
    pub fn advertised(&self) -> Option<&String> {
        self.listen.as_ref().map(|_| &self.options.advertise)
    }

    /// Resolves the TLS settings, and appends inconsistencies to `conflicts`. `native` is the
    /// certificate and the client CA of the native port.
    pub(super) fn finish(
        &mut self,
        files: ApiTlsFiles,
        native: Option<(&IdentityFiles, &PathBuf)>,
        conflicts: &mut Vec<String>,
    ) {
        if self.listen.is_some() {
            self.tls = files.finish("kafka", self.plaintext, native, conflicts);
        }
    }
}
