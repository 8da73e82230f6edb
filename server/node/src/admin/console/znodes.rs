//! The console's view of the znode tree: one znode with one page of its children.

use bytes::Bytes;
use protocol::{Consistency, Error, ErrorCode, KeyRange, RangeItem, Request, Response, Scan};
use serde_json::{Map, Value, json};
use service::Handle;
use support::json::insert_bytes;
use znode::keys::{self, Key};
use znode::{AclEntry, DataForm, Entry, Node, Scheme};

use super::{ROWS_MAX, truncated, unexpected_response};

/// Reads reserved keys from this node, all at the revision of the first read.
struct Reader<'a> {
    handle: &'a mut Handle,
    revision: u64,
}

/// Returns the znode at `path`, and its children whose paths sort after `after`. The znode is
/// `null` if it does not exist.
pub(super) async fn page(
    handle: &mut Handle,
    path: &[u8],
    after: Option<&[u8]>,
) -> Result<Value, Error> {
    if !znode::path::is_valid(path) || !after.is_none_or(znode::path::is_valid) {
        let message = "expected an absolute path such as /a/b, without a trailing slash";
        return Err(Error::not_done(ErrorCode::BadRequest, message));
    }
    let mut reader = Reader { handle, revision: 0 };
    let Some((node, mut znode)) = reader.get(keys::node(path)).await?.as_ref().and_then(describe)
    else {
        return Ok(json!({ "znode": null, "children": [], "more": false }));
    };
    let data = reader.data(path, &node).await?;
    let shown = truncated(&data);
    insert_bytes(&mut znode, "data", &shown);
    znode.insert("is_whole".to_owned(), (shown.len() == data.len()).into());
    znode.insert("acl".to_owned(), reader.acl(node.record.acl).await?.into());

    let (mut start, end) = keys::children(path);
    if let Some(mut after) = after.map(keys::node) {
        after.push(0);
        start = after.clamp(start, end.clone());
    }
    let (items, more) = reader.scan(KeyRange::between(start.into_vec(), end.into_vec())).await?;
    let children: Vec<_> = items.iter().filter_map(describe).map(|(_, child)| child).collect();
    let is_open = !reader.handle.is_authentication_enabled();
    let are_acls_bypassed = is_open && reader.has_restrictive_acl().await?;
    Ok(json!({
        "znode": znode,
        "children": children,
        "more": more,
        "revision": reader.revision,
        "are_acls_bypassed": are_acls_bypassed,
    }))
}

impl Reader<'_> {
    async fn data(&mut self, path: &[u8], node: &Node) -> Result<Bytes, Error> {
        let value = |found: Option<RangeItem>| found.map(|it| it.item.value).unwrap_or_default();
        let stored = value(self.get(keys::data(path)).await?);
        if node.record.data != DataForm::Staged {
            return Ok(stored);
        }
        self.get(keys::staged_data(&stored)).await.map(value)
    }

    /// Returns the first [`ROWS_MAX`] entries of an ACL, without password hashes.
    async fn acl(&mut self, id: u32) -> Result<Vec<String>, Error> {
        let (start, end) = keys::acl_entries(id);
        let (items, more) = self.scan(KeyRange::between(start.into_vec(), end.into_vec())).await?;
        let encoded: Vec<_> = items.iter().map(|item| keys::acl_entry_of(&item.key)).collect();
        let entries = znode::decode_acl(&encoded.concat());
        Ok(entries.into_iter().map(masked).chain(more.then(|| "…".to_owned())).collect())
    }

    /// Whether an ACL in the tree names an identity. ACLs that name only `world` have few distinct
    /// forms, so one page of entries decides.
    async fn has_restrictive_acl(&mut self) -> Result<bool, Error> {
        let (start, end) = keys::all_acls();
        let (items, more) = self.scan(KeyRange::between(start.into_vec(), end.into_vec())).await?;
        let mut entries =
            items.iter().flat_map(|it| znode::decode_acl(keys::acl_entry_of(&it.key)));
        Ok(more || entries.any(|entry| entry.scheme != Scheme::World))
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

/// Formats an ACL entry, and replaces a password hash with `x`, as `getACL` does.
fn masked(mut entry: AclEntry) -> String {
    if entry.scheme == Scheme::Digest {
        entry.id = format!("{}:x", entry.id.split(':').next().unwrap_or_default());
    }
    entry.to_string()
}

/// Decodes a record key, and describes its znode.
fn describe(RangeItem { key, item }: &RangeItem) -> Option<(Node, Map<String, Value>)> {
    let node = Entry { value: &item.value, expiry: item.end() }.to_node()?;
    let mut object = Map::new();
    insert_bytes(&mut object, "path", &keys::path_of(key)?);
    object.insert("mode".to_owned(), node.record.mode.name().into());
    object.extend(node.stat().fields().map(|(name, value)| (name.to_owned(), value.into())));
    Some((node, object))
}
