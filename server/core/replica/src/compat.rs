//! Names that earlier releases exported, kept so that dependent crates still compile. Code in this
//! workspace must not use them.

use engine::bytes_reader::Malformed;
use raft::{Membership, NodeId};

use crate::bootstrap::{DialScope, HelloOutcome, MembershipGate, Refusal};
use crate::membership::{ClusterView, InitialMembership, LocalMembership, MemberInfo, MemberTable};
use crate::peer_message::{Hello, Versions};

#[doc(hidden)]
impl MembershipGate {
    pub fn known(&self) -> Option<&ClusterView> {
        self.view()
    }

    pub fn missing(&self) -> Vec<NodeId> {
        self.missing_peers()
    }

    pub fn joins(&self) -> bool {
        self.is_joining()
    }

    pub fn reached(&mut self, id: NodeId, address: &str) -> Option<String> {
        self.record_address(id, address)
    }

    pub fn dials(&self, search: DialScope, is_linked: impl Fn(NodeId) -> bool) -> Vec<NodeId> {
        self.dial_targets(search, is_linked)
    }

    pub fn alone(&self) -> Option<LocalMembership> {
        self.bootstrap_alone()
    }

    pub fn chartered(&mut self, record: &LocalMembership) {
        self.become_member(record);
    }

    pub fn hear(&mut self, hello: &Hello) -> Result<HelloOutcome, Refusal> {
        self.handle_hello(hello)
    }
}

#[doc(hidden)]
impl LocalMembership {
    pub fn of_founder(founding: InitialMembership) -> LocalMembership {
        Self::initial(founding)
    }
}

#[doc(hidden)]
impl Versions {
    pub const SPOKEN: Versions = Self::SUPPORTED;
}

#[doc(hidden)]
impl MemberTable {
    pub fn of_founders(founding: &InitialMembership) -> MemberTable {
        Self::initial(founding)
    }

    pub fn of(membership: &Membership) -> Result<MemberTable, Malformed> {
        Self::from_membership(membership)
    }

    pub fn cards(&self) -> &[MemberInfo] {
        self.members()
    }

    pub fn card(&self, id: NodeId) -> Option<&MemberInfo> {
        self.get(id)
    }
}
