//! Caches the leader's address for all connections of a run.

use parking_lot::Mutex;

/// The configured endpoints and the last known leader, shared by all connections.
#[derive(Debug)]
pub struct LeaderCache {
    endpoints: Vec<String>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    leader: Option<String>,
    next: usize,
}

impl LeaderCache {
    /// Creates a cache with no known leader. Requires: at least one endpoint.
    pub fn new(endpoints: Vec<String>) -> LeaderCache {
        assert!(!endpoints.is_empty());
        LeaderCache { endpoints, state: Mutex::new(State::default()) }
    }

    /// The endpoints, separated by commas.
    pub fn endpoints(&self) -> String {
        self.endpoints.join(",")
    }

    /// Returns the address to connect to: the known leader, or else the next endpoint in
    /// round-robin order.
    pub fn candidate(&self) -> String {
        let mut state = self.state.lock();
        if let Some(leader) = &state.leader {
            return leader.clone();
        }
        let candidate = self.endpoints[state.next % self.endpoints.len()].clone();
        state.next = state.next.wrapping_add(1);
        candidate
    }

    /// Records `addr` as the leader. The address need not be a configured endpoint.
    pub fn set_leader(&self, addr: &str) {
        let mut state = self.state.lock();
        if state.leader.as_deref() != Some(addr) {
            state.leader = Some(addr.to_owned());
        }
    }

    /// Clears the cached leader if its address is `addr`. Called when that node has lost leadership
    /// or is unreachable.
    pub fn invalidate(&self, addr: &str) {
        let mut state = self.state.lock();
        if state.leader.as_deref() == Some(addr) {
            state.leader = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_rotate_while_no_leader_is_known() {
        let leader_cache = LeaderCache::new(vec!["a:1".into(), "b:1".into()]);
        assert_eq!(leader_cache.candidate(), "a:1");
        assert_eq!(leader_cache.candidate(), "b:1");
        leader_cache.set_leader("c:1");
        assert_eq!(leader_cache.candidate(), "c:1");
        leader_cache.invalidate("a:1");
        assert_eq!(leader_cache.candidate(), "c:1");
        leader_cache.invalidate("c:1");
        assert_eq!(leader_cache.candidate(), "a:1");
    }
}
