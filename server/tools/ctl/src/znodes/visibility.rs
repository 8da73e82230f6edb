//! Decides which znodes the commands show.
//!
//! With authentication, the user has the `backup` permission and sees every znode. Without it, the
//! user sees what a ZooKeeper client without an identity sees.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::Client;
use znode::{Node, Permissions};

use crate::access::user::is_authentication_enabled;
use crate::connect::escaped;
use crate::outcome::Failure;
use crate::tree::Tree;

const HINT: &str = "read it with a ZooKeeper client that has an identity of the ACL, or enable \
    authentication and log in with the `backup` permission";

/// Checks the ACLs of znodes for the command's user.
pub(super) struct Visibility {
    client: Client,
    are_acls_applied: bool,
    /// The revision of `acls`. The ID of an ACL is valid only for one revision.
    revision: u64,
    /// The encoded ACLs that have been read, by ID.
    acls: BTreeMap<u32, Bytes>,
}

impl Visibility {
    pub(super) async fn of(client: &Client) -> Result<Visibility, Failure> {
        let are_acls_applied = !is_authentication_enabled(client).await?;
        Ok(Visibility {
            client: client.clone(),
            are_acls_applied,
            revision: 0,
            acls: BTreeMap::new(),
        })
    }

    /// Returns whether the user has the `wanted` permission on `node`, as it was at `revision`.
    pub(super) async fn permits(
        &mut self,
        revision: u64,
        node: &Node,
        wanted: Permissions,
    ) -> Result<bool, Failure> {
        let id = node.record.acl;
        // The open ACL has the ID 0.
        if !self.are_acls_applied || id == 0 {
            return Ok(true);
        }
        if std::mem::replace(&mut self.revision, revision) != revision {
            self.acls.clear();
        }
        if !self.acls.contains_key(&id) {
            self.acls.insert(id, Tree::at(&self.client, revision).acl(id).await?);
        }
        Ok(znode::permits_anyone(&self.acls[&id], wanted))
    }

    /// Fails if the znode at `path` exists at `revision`, and the user may not read it. A revision
    /// of 0 is the current one.
    pub(super) async fn check(&mut self, revision: u64, path: &[u8]) -> Result<(), Failure> {
        if self.are_acls_applied
            && let Some(tree) = Tree::open(&self.client, revision).await?
            && let Some(node) = tree.node(path).await?
            && !self.permits(tree.revision(), &node, Permissions::READ).await?
        {
            return Err(protected(path));
        }
        Ok(())
    }
}

/// Returns the failure for a znode that the user may not read.
pub(super) fn protected(path: &[u8]) -> Failure {
    Failure::failed(format!("the ACL of znode `{}` does not let everyone read it", escaped(path)))
        .hint(HINT)
}
