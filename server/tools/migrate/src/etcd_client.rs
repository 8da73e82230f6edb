//! A read-only client for etcd's v3 API, with only the calls that an import needs.
//!
//! The client uses one endpoint at a time. After a transient failure it connects to the next
//! endpoint, and authenticates again.

use std::time::Duration;

use backup::RETRY_TIMEOUT;
use ctl::outcome::{Exit, Failure};
use ctl::timing::POLL_INTERVAL;
use etcd_api::client::Error;
use tokio::time::{Instant, sleep};

pub(crate) use self::args::EtcdArgs;
use self::args::Settings;
pub(crate) use self::channel::{Channel, Watch, all_keys};
pub(crate) use self::error::EtcdError;

mod args;
mod channel;
mod error;

pub(crate) struct EtcdClient {
    settings: Settings,
    channel: Option<Channel>,
    /// The number of failures so far, which selects the endpoint.
    failures: usize,
    /// How long a call is retried. Until etcd has responded once, this is the user's `--timeout`.
    retry_timeout: Duration,
}

impl EtcdClient {
    /// Reads the TLS files and the password, without connecting.
    pub(crate) fn new(args: &EtcdArgs, timeout: Duration) -> Result<EtcdClient, Failure> {
        let settings = args.settings(timeout)?;
        Ok(EtcdClient { settings, channel: None, failures: 0, retry_timeout: timeout })
    }

    /// Runs `call` on a connection to etcd, and repeats it after transient failures.
    pub(crate) async fn call<T, F>(&mut self, call: impl Fn(Channel) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, EtcdError>>,
    {
        let (started, first_attempt) = (Instant::now(), self.failures);
        loop {
            let result = match self.channel().await {
                Ok(channel) => call(channel).await,
                Err(error) => Err(error),
            };
            let has_tried_all = self.failures + 1 - first_attempt >= self.settings.endpoints.len();
            match result {
                Ok(value) => {
                    self.retry_timeout = self.retry_timeout.max(RETRY_TIMEOUT);
                    return Ok(value);
                }
                Err(error) if has_tried_all && started.elapsed() >= self.retry_timeout => {
                    let endpoint = self.settings.endpoint(self.failures);
                    let refusal = if matches!(
                        error,
                        EtcdError::Io(_) | EtcdError::Call(Error::Http(_) | Error::Truncated)
                    ) {
                        channel::tls_refusal(endpoint, &self.settings).await
                    } else {
                        None
                    };
                    return Err(self.failure(&refusal.unwrap_or(error)));
                }
                Err(error) => self.recover(error).await?,
            }
        }
    }

    /// Prepares to use the next endpoint after `error`, or fails if the error is permanent.
    pub(crate) async fn recover(&mut self, error: EtcdError) -> Result<(), Failure> {
        if !error.is_transient() {
            return Err(self.failure(&error));
        }
        self.channel = None;
        self.failures += 1;
        sleep(POLL_INTERVAL).await;
        Ok(())
    }

    async fn channel(&mut self) -> Result<Channel, EtcdError> {
        if let Some(channel) = &self.channel {
            return Ok(channel.clone());
        }
        let channel =
            Channel::connect(self.settings.endpoint(self.failures), &self.settings).await?;
        Ok(self.channel.insert(channel).clone())
    }

    fn failure(&self, error: &EtcdError) -> Failure {
        let exit = if error.is_transient() { Exit::Unavailable } else { Exit::Failed };
        let endpoint = &self.settings.endpoint(self.failures).authority;
        let failure = Failure::new(exit, format!("etcd at {endpoint}: {error}"));
        Failure { hint: error.hint().map(str::to_owned), ..failure }
    }
}
