//! Converts the changes to the [keys of the znode tree](znode::keys) into changes to a backup's
//! ACL and znode records.
//!
//! The conversion needs no state beyond one revision. A write to a znode's data also writes its
//! record, and staged data is written with its link. All entries of an ACL are written, and deleted,
//! together.

use std::collections::BTreeMap;

use bytes::Bytes;
use ctl::connect::escaped;
use protocol::{Event, VALUE_BYTES_MAX};
use znode::{DataForm, Mode, Record, keys};

use crate::format::changes::Change;
use crate::format::{AclRecord, ZnodeRecord};

/// The final value of each key that a revision changed, or `None` if it was deleted.
type Written = BTreeMap<Bytes, Option<Bytes>>;

/// Converts all events of one revision in the tree's range. Fails with a description if they are
/// not what a command of the tree writes.
pub(super) fn changes_of(events: impl Iterator<Item = Event>) -> Result<Vec<Change>, String> {
    let mut written = Written::new();
    for event in events {
        written.insert(event.key, event.item.map(|item| item.value));
    }
    let (mut changes, mut acls) = (Vec::new(), BTreeMap::<u32, Vec<u8>>::new());
    let (acls_start, acls_end) = keys::all_acls();
    for (key, value) in &written {
        if let Some(path) = keys::path_of(key) {
            let change = znode_change(Bytes::copy_from_slice(&path), value.as_deref(), &written);
            changes.push(change.ok_or_else(|| {
                format!("the stored znode tree is inconsistent at `{}`", escaped(&path))
            })?);
        } else if (&acls_start[..]..&acls_end[..]).contains(&&key[..]) {
            // The key that counts an ACL's references holds no entry.
            let entry = keys::acl_entry_of(key);
            if let Some(id) = keys::acl_id_of(key).filter(|_| !entry.is_empty()) {
                acls.entry(id).or_default().extend(value.as_ref().map_or(&[][..], |_| entry));
            }
        } else if value.is_none() && !key.starts_with(keys::PREFIX) {
            // Release 0.1.0 let applications store keys here, and they can still be deleted.
            changes.push(Change::Delete(key.clone()));
        }
    }
    for (id, acl) in acls {
        changes.push(match acl.len() {
            0 => Change::DeleteAcl(id),
            1..=VALUE_BYTES_MAX => Change::PutAcl(AclRecord { id, acl: acl.into() }),
            bytes => return Err(format!("an ACL has {bytes} bytes, but a backup allows 8 MiB")),
        });
    }
    Ok(changes)
}

/// Returns `None` if the znode's record does not match its data.
fn znode_change(path: Bytes, record: Option<&[u8]>, written: &Written) -> Option<Change> {
    if !znode::path::is_valid(&path) {
        return None;
    }
    let Some(record) = record else { return Some(Change::DeleteZnode(path)) };
    let record = Record::from_bytes(record)?;
    if record.mode == Mode::Ephemeral {
        // One `multi` can replace a persistent znode with an ephemeral one.
        return Some(Change::DeleteZnode(path));
    }
    let data = match (record.data, written.get(&keys::data(&path)[..])) {
        (DataForm::Null, _) => None,
        _ if record.data_bytes == 0 => Some(Bytes::new()),
        (_, None) => return Some(Change::UpdateZnode(ZnodeRecord::new(path, &record, None))),
        (DataForm::Direct, Some(data)) => Some(data.clone()?),
        (DataForm::Staged, Some(link)) => {
            Some(written.get(&keys::staged_data(link.as_ref()?)[..])?.clone()?)
        }
    };
    let is_consistent = data.as_ref().map_or(0, Bytes::len) == record.data_bytes as usize;
    is_consistent.then(|| Change::PutZnode(ZnodeRecord::new(path, &record, data)))
}
