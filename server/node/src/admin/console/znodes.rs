//! The console's view of the znode tree: one znode with one page of its children.
//!
//! With authentication, the client has the `backup` permission and sees every znode. Without it, the
//! client sees what a ZooKeeper client without an identity sees.

use bytes::Bytes;
use protocol::{Consistency, Error, ErrorCode, KeyRange, RangeItem, Request, Response, Scan};
use serde_json::{Map, Value, json};
use service::Handle;
use support::json::insert_bytes;
use znode::keys::{self, Key};
use znode::{AclEntry, DataForm, Entry, Node, Permissions};

use super::value::insert_part;
use super::{ROWS_MAX, unexpected_response};

/// Reads reserved keys from this node, all at the revision of the first read.
struct Reader<'a> {
    handle: &'a mut Handle,
    revision: u64,
}

/// Returns the znode at `path` with its data from `offset` on, and its children whose paths sort
/// after `after`. The znode is `null` if it does not exist.
pub(super) async fn page(
    handle: &mut Handle,
    path: &[u8],
    after: Option<&[u8]>,
    offset: u64,
) -> Result<Value, Error> {
    if !znode::path::is_valid(path) || !after.is_none_or(znode::path::is_valid) {
        let message = "expected an absolute path such as /a/b, without a trailing slash";
        return Err(Error::not_done(ErrorCode::BadRequest, message));
    }
    let mut reader = Reader { handle, revision: 0 };
    let Some(record) = reader.get(keys::node(path)).await? else {
        return Ok(json!({ "znode": null, "children": [], "more": false }));
    };
    let (node, mut znode) = reader.describe(&record).await?;
    let Some(node) = node else {
        return Ok(json!({ "znode": znode, "children": [], "more": false }));
    };
    insert_part(&mut znode, "data", &reader.data(path, &node).await?, offset);
    znode.insert("acl".to_owned(), reader.masked_acl(node.record.acl).await?.into());

    let (mut start, end) = keys::children(path);
    if let Some(mut after) = after.map(keys::node) {
        after.push(0);
        start = after.clamp(start, end.clone());
    }
    let (items, more) = reader.scan(KeyRange::between(start.into_vec(), end.into_vec())).await?;
    let mut children = Vec::new();
    for item in &items {
        children.push(reader.describe(item).await?.1);
    }
    Ok(json!({ "znode": znode, "children": children, "more": more, "revision": reader.revision }))
}

impl Reader<'_> {
    async fn data(&mut self, path: &[u8], node: &Node) -> Result<Bytes, Error> {
        let value = |found: Option<RangeItem>| found.map_or_default(|it| it.item.value);
        let stored = value(self.get(keys::data(path)).await?);
        if node.record.data != DataForm::Staged {
            return Ok(stored);
        }
        self.get(keys::staged_data(&stored)).await.map(value)
    }

    /// Returns the encoding of the first [`ROWS_MAX`] entries of an ACL, and whether more follow.
    async fn acl(&mut self, id: u32) -> Result<(Vec<u8>, bool), Error> {
        let (start, end) = keys::acl_entries(id);
        let (items, more) = self.scan(KeyRange::between(start.into_vec(), end.into_vec())).await?;
        let encoded: Vec<_> = items.iter().map(|item| keys::acl_entry_of(&item.key)).collect();
        Ok((encoded.concat(), more))
    }

    /// Formats the first entries of an ACL, without password hashes.
    async fn masked_acl(&mut self, id: u32) -> Result<Vec<String>, Error> {
        let (acl, more) = self.acl(id).await?;
        let mut entries = znode::decode_acl(&acl);
        entries.iter_mut().for_each(AclEntry::mask);
        Ok(entries.iter().map(ToString::to_string).chain(more.then(|| "…".to_owned())).collect())
    }

    /// Decodes a record key, and describes its znode. Returns the znode's metadata only if the
    /// client may read it.
    async fn describe(
        &mut self,
        RangeItem { key, item }: &RangeItem,
    ) -> Result<(Option<Node>, Map<String, Value>), Error> {
        let node = Entry { value: &item.value, expiry: item.end() }.to_node();
        let (node, path) = node.zip(keys::path_of(key)).ok_or_else(unexpected_response)?;
        let mut object = Map::new();
        insert_bytes(&mut object, "path", &path);
        if !self.handle.is_authentication_enabled()
            && !znode::permits_anyone(&self.acl(node.record.acl).await?.0, Permissions::READ)
        {
            object.insert("is_protected".to_owned(), true.into());
            return Ok((None, object));
        }
        object.insert("mode".to_owned(), node.record.mode.name().into());
        object.extend(node.stat().fields().map(|(name, value)| (name.to_owned(), value.into())));
        Ok((Some(node), object))
    }

    async fn get(&mut self, key: Key) -> Result<Option<RangeItem>, Error> {
        Ok(self.scan(KeyRange::key(key.into_vec())).await?.0.pop())
    }

    /// Returns the first keys of a range, and whether more keys follow.
    async fn scan(&mut self, range: KeyRange) -> Result<(Vec<RangeItem>, bool), Error> {
        let limit = u32::try_from(ROWS_MAX).expect("ROWS_MAX fits in u32");
        let (consistency, revision) = (Consistency::Stale, self.revision);
        let scan = Scan { consistency, revision, limit, ..Scan::new(range) };
        let Response::Range { revision, items, more } =
            self.handle.call(Request::Scan(scan)).await?
        else {
            return Err(unexpected_response());
        };
        self.revision = revision;
        Ok((items, more))
    }
}
