//! What ZooKeeper's front end may ask about one node's znodes, sessions and watches.

use super::Service;

/// The size of the znode tree, and the ZooKeeper watches on one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ZnodeStats {
    /// The number of znodes, including the built-in ones.
    pub znodes: u64,
    /// The number of watches.
    pub watches: usize,
    /// The number of watched paths.
    pub watched_paths: usize,
    /// The number of connections that have a watch.
    pub watchers: usize,
}

/// One node's view of the znodes and of ZooKeeper's sessions. It may be stale.
#[derive(Clone, Copy)]
pub struct Znodes<'a> {
    service: &'a Service,
}

impl<'a> Znodes<'a> {
    /// Creates the view of the node that runs `service`.
    pub fn of(service: &'a Service) -> Znodes<'a> {
        Znodes { service }
    }

    /// Whether this node is leaderless, and may serve stale reads: it may decide access on its
    /// state, which is within any [staleness bound](Service::bound_stale_reads).
    pub fn may_serve_read_only(self) -> bool {
        self.service.is_leaderless()
            && self.service.check_staleness().is_ok()
            && self.service.may_decide_access(&self.service.replica.read_state())
    }

    /// Whether there is a live session with this ID and password.
    pub fn has_session(self, session: u64, password: u128) -> bool {
        self.service.replica.read_state().has_session_password(session, password)
    }

    /// The generation of a session, which each move increments, or 0 if there is no such session.
    pub fn generation(self, session: u64) -> u64 {
        self.service.replica.read_state().session(session).map_or(0, |it| it.generation)
    }

    /// Counts the sessions and their ephemeral znodes. Visits the sessions.
    pub fn count_sessions(self) -> (usize, usize) {
        let state = self.service.replica.read_state();
        let sessions = state.sessions_after(0).filter(state::SessionView::is_zookeeper);
        let ephemerals = sessions.map(|session| state.count_session_keys(session.session));
        let (sessions, sum) = ephemerals.fold((0, 0), |(all, sum), count| (all + 1, sum + count));
        (sessions, usize::try_from(sum).unwrap_or(usize::MAX))
    }

    /// The number of znodes, and of the watches on this node.
    pub fn stats(self) -> ZnodeStats {
        let (watches, watched_paths, connections) = self.service.clients.watches.znodes.counts();
        let state = self.service.replica.read_state();
        let znodes = state.count(znode::keys::ROOT, Some(znode::keys::NODES_END));
        ZnodeStats { znodes, watches, watched_paths, watchers: connections }
    }
}
