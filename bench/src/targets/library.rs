//! The client libraries that applications use: holdfast's `Client`, and the multiplexed connection
//! of redis-rs.

use client::{Client, ClientOptions, Tls};
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, IntoConnectionInfo, RedisError, RedisResult};

use crate::error::Failure;

/// The prefix or stream that receives all appends.
const LOG: &str = "log/";

/// A handle to a client library's connection. Clones share the connection.
pub trait Library: Clone + Send + 'static {
    /// Reads a key.
    fn get(&mut self, key: &[u8]) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Writes a key.
    fn put(&mut self, key: &[u8], value: &[u8])
    -> impl Future<Output = Result<(), Failure>> + Send;

    /// Puts a numbered key, or adds an entry to a Redis stream.
    fn append(&mut self, value: &[u8]) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// Creates a holdfast client with the default options, apart from `tls`.
pub fn holdfast(endpoints: &[String], tls: Option<&Tls>) -> client::Result<Client> {
    let mut options = ClientOptions::default();
    options.tls = tls.cloned();
    Client::connect(endpoints, options)
}

/// Connects redis-rs with two settings in its favor: `TCP_NODELAY`, and no timer per call.
pub async fn redis(addr: &str) -> RedisResult<MultiplexedConnection> {
    let info = format!("redis://{addr}").into_connection_info()?;
    let client =
        redis::Client::open(info.set_tcp_settings(TcpSettings::default().set_nodelay(true)))?;
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    client.get_multiplexed_async_connection_with_config(&config).await
}

impl Library for Client {
    async fn get(&mut self, key: &[u8]) -> Result<(), Failure> {
        self.get_ref(key).await?;
        Ok(())
    }

    async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        self.put_ref(key, value).await?;
        Ok(())
    }

    async fn append(&mut self, value: &[u8]) -> Result<(), Failure> {
        Client::put_numbered(self, LOG, client::copy(value)).await?;
        Ok(())
    }
}

impl Library for MultiplexedConnection {
    async fn get(&mut self, key: &[u8]) -> Result<(), Failure> {
        let value = redis::Cmd::get(key).query_async::<Option<Vec<u8>>>(self).await;
        value.map(drop).map_err(|error| redis_failure(&error))
    }

    async fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Failure> {
        redis::Cmd::set(key, value).exec_async(self).await.map_err(|error| redis_failure(&error))
    }

    async fn append(&mut self, value: &[u8]) -> Result<(), Failure> {
        let mut command = redis::cmd("XADD");
        command.arg(&[LOG, "*", "v"]).arg(value);
        command.exec_async(self).await.map_err(|error| redis_failure(&error))
    }
}

fn redis_failure(error: &RedisError) -> Failure {
    match error.code() {
        Some(code) => {
            Failure { code: code.to_lowercase(), is_unknown: false, message: error.to_string() }
        }
        None => Failure::lost("disconnected", &error.to_string()),
    }
}
