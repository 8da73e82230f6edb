//! The cluster time, in which keys and tokens expire. It can be far from this machine's clock.

use client::{Client, Error};
use protocol::{Request, Response};
use support::clock::Clock;

/// Estimates the cluster time from one reading.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterClock {
    start_ms: u64,
    elapsed: Clock,
}

impl ClusterClock {
    /// Reads the cluster time.
    pub(crate) async fn read(client: &Client) -> client::Result<ClusterClock> {
        let response = client.call(Request::Figures).await?;
        let figures = if let Response::Figures(figures) = response { figures } else { Vec::new() };
        let Some(clock) = figures.iter().find(|it| it.name == "clock_ms") else {
            return Err(Error::UnexpectedReply { problem: "the node reports no time".to_owned() });
        };
        Ok(ClusterClock { start_ms: clock.value, elapsed: Clock::start() })
    }

    /// The cluster time, in milliseconds since the Unix epoch.
    pub(crate) fn now_ms(self) -> u64 {
        self.start_ms.saturating_add(self.elapsed.now().0 / 1_000)
    }
}
