//! The stamp with which a heartbeat requests a lease.
//!
//! The stamp is the `sent_at` field of a heartbeat, which the follower echoes to grant the lease.
//! Its low 48 bits are the leader's clock, and its high 16 bits the lease duration in milliseconds.
//! A follower whose configured election timeout is too short for that duration echoes 0 instead, so
//! lease reads stay safe when members have different timeouts.

use crate::{Config, Micros};

const CLOCK_BITS: u32 = 48;
const CLOCK_MASK: u64 = (1 << CLOCK_BITS) - 1;

/// The lease duration that this node requests as leader, in milliseconds.
fn requested_ms(config: &Config) -> Option<u64> {
    config.lease.map(|lease| (lease.0 / 1000).min(u64::MAX >> CLOCK_BITS))
}

/// The stamp of a heartbeat that is sent at `now`; 0 if this node does not use leases.
pub(crate) fn request(config: &Config, now: Micros) -> Micros {
    Micros(requested_ms(config).map_or(0, |ms| ms << CLOCK_BITS | now.0 & CLOCK_MASK))
}

/// The stamp of the reply to a heartbeat; 0 if this node could vote before the lease ends.
pub(crate) fn grant(config: &Config, stamp: Micros) -> Micros {
    let is_covered = (stamp.0 >> CLOCK_BITS) * 1000 <= config.lease_max().0;
    if is_covered || config.bugs().grants_any_lease() { stamp } else { Micros(0) }
}

/// When the heartbeat with this stamp was sent; 0 if the stamp grants no lease.
pub(crate) fn start(stamp: Micros) -> Micros {
    Micros(stamp.0 & CLOCK_MASK)
}

/// Whether a lease of this node that began at `start` is still valid at `now`.
pub(crate) fn is_valid(config: &Config, start: Micros, now: Micros) -> bool {
    requested_ms(config).is_some_and(|ms| start > Micros(0) && now.0 < start.0 + ms * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    #[test]
    fn stamp_has_its_golden_value() {
        let mut config = Config::new(NodeId(1));
        assert_eq!(request(&config, Micros(7)), Micros(0));
        config.lease = Some(config.lease_max());
        assert_eq!(request(&config, Micros(7)), Micros(0x00D8_0000_0000_0007));
    }
}
