//! Measures the round-trip time of a link with one ping per second.
//!
//! A ping carries its own send time, so the sender remembers nothing, and a peer that never
//! answers costs nothing.

use raft::Micros;

use super::KEEP_ALIVE_US;
use crate::peer_message::{Probe, Release};

/// Decides when a link sends its next ping.
#[derive(Debug, Default)]
pub struct PingTimer {
    due: Micros,
}

/// What the probes that arrived on a link have revealed, or ask for. Of several probes of one kind,
/// only the newest counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Probed {
    /// The answer to the peer's ping, which the driver must send.
    pub reply: Option<Probe>,
    /// The time that one of this node's pings took, in microseconds.
    pub round_trip_us: Option<u64>,
    /// The peer's version.
    pub release: Option<Release>,
    /// Whether the peer has client connections.
    pub has_clients: Option<bool>,
}

impl PingTimer {
    /// Returns a ping if one is due. The driver calls this after each write, and sends the ping at
    /// once. An idle link writes keep-alives, so pings need no timer of their own.
    pub fn poll(&mut self, now: Micros) -> Option<Probe> {
        (now >= self.due).then(|| {
            self.due = now.plus(KEEP_ALIVE_US);
            Probe::Ping(stamp(now))
        })
    }
}

impl Probed {
    pub(super) fn record(&mut self, probe: Probe, now: Micros) {
        match probe {
            Probe::Ping(sent) => self.reply = Some(Probe::Pong(sent)),
            Probe::Pong(sent) => self.round_trip_us = Some(stamp(now).wrapping_sub(sent).into()),
            Probe::Release(release) => self.release = Some(release),
            Probe::HasClients(has_clients) => self.has_clients = Some(has_clients),
        }
    }
}

#[expect(clippy::cast_possible_truncation, reason = "a round trip takes less than 71 minutes")]
fn stamp(now: Micros) -> u32 {
    now.0 as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip_is_measured_once_per_interval_also_when_the_stamp_wraps() {
        let sent = u64::from(u32::MAX) - 100;
        let (mut timer, mut peer, mut own) = <(PingTimer, Probed, Probed)>::default();
        peer.record(timer.poll(Micros(sent)).unwrap(), Micros(5));
        own.record(peer.reply.unwrap(), Micros(sent + 300));
        assert_eq!(own, Probed { round_trip_us: Some(300), ..Probed::default() });
        assert_eq!(timer.poll(Micros(sent + KEEP_ALIVE_US - 1)), None);
        assert!(timer.poll(Micros(sent + KEEP_ALIVE_US)).is_some());
    }
}
