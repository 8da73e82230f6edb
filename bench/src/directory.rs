//! Caches the leader's address for all connections of a run.

use parking_lot::Mutex;

/// The configured endpoints and the last known leader, shared by all connections.
#[derive(Debug)]
pub struct Directory {
    endpoints: Vec<String>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    leader: Option<String>,
    next: usize,
}

impl Directory {
    /// Creates a cache with no known leader. Requires: at least one endpoint.
    pub fn new(endpoints: Vec<String>) -> Directory {
        assert!(!endpoints.is_empty());
        Directory { endpoints, known: Mutex::new(Known::default()) }
    }

    /// The endpoints, separated by commas.
    pub fn endpoints(&self) -> String {
        self.endpoints.join(",")
    }

    /// Returns the address to connect to: the known leader, or else the next endpoint in
    /// round-robin order.
    pub fn candidate(&self) -> String {
        let mut known = self.known.lock();
        if let Some(leader) = &known.leader {
            return leader.clone();
        }
        let candidate = self.endpoints[known.next % self.endpoints.len()].clone();
        known.next = known.next.wrapping_add(1);
        candidate
    }

    /// Records `addr` as the leader. The address need not be a configured endpoint.
    pub fn learn(&self, addr: &str) {
        let mut known = self.known.lock();
        if known.leader.as_deref() != Some(addr) {
            known.leader = Some(addr.to_owned());
        }
    }

    /// Forgets the leader if it is `addr`, which has lost leadership or is unreachable.
    pub fn forget(&self, addr: &str) {
        let mut known = self.known.lock();
        if known.leader.as_deref() == Some(addr) {
            known.leader = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_asked_in_turn_until_a_leader_is_known_and_after_it_is_lost() {
        let directory = Directory::new(vec!["a:1".into(), "b:1".into()]);
        assert_eq!(directory.candidate(), "a:1");
        assert_eq!(directory.candidate(), "b:1");
        directory.learn("c:1");
        assert_eq!(directory.candidate(), "c:1");
        directory.forget("a:1");
        assert_eq!(directory.candidate(), "c:1");
        directory.forget("c:1");
        assert_eq!(directory.candidate(), "a:1");
    }
}
