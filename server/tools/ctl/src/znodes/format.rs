//! The notation of paths and znodes that the `znode` commands share.

use bytes::Bytes;
use serde_json::{Map, Value};
use support::json::insert_bytes;
use znode::{Mode, Node};

pub(super) fn node_json(path: &[u8], node: &Node) -> Map<String, Value> {
    let mut object = Map::new();
    insert_bytes(&mut object, "path", path);
    object.insert("mode".to_owned(), node.record.mode.name().into());
    if let Mode::Ttl { ttl_ms } = node.record.mode {
        object.insert("ttl_ms".to_owned(), ttl_ms.into());
    }
    object.extend(node.stat().fields().map(|(name, value)| (name.to_owned(), value.into())));
    object
}

pub(super) fn path_arg(text: &str) -> Result<Bytes, &'static str> {
    let path = Bytes::copy_from_slice(text.as_bytes());
    let expected = "expected an absolute path such as /a/b, without a trailing slash";
    znode::path::is_valid(&path).then_some(path).ok_or(expected)
}
