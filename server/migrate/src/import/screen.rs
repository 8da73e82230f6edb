//! Decides which of etcd's changes fit the limits of the target cluster, and passes the changes
//! that fit to the importer.

use std::collections::BTreeMap;

use backup::{Importer, KeyRecord};
use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use etcd_api::KeyValue;
use etcd_snapshot::Change;
use protocol::ImportChange;
use state::import_problem;

/// A message shows at most this many bytes of a key.
const SHOWN_KEY_BYTES: usize = 200;

/// Tracks the keys whose latest version the target cluster cannot store. Such a key stops being a
/// problem once a later change replaces or deletes it.
pub(super) struct Screen {
    value_bytes_max: usize,
    /// Whether keys that do not fit are omitted instead of failing the import.
    may_skip: bool,
    /// The reason why each rejected key does not fit.
    rejected: BTreeMap<Vec<u8>, String>,
}

impl Screen {
    pub(super) fn new(value_bytes_max: usize, may_skip: bool) -> Screen {
        Screen { value_bytes_max, may_skip, rejected: BTreeMap::new() }
    }

    /// Records a change, and returns false if it is a put that does not fit.
    pub(super) fn check(&mut self, change: &Change) -> bool {
        let (key, problem) = match change {
            Change::Put(record) => (&record.key, self.problem(record)),
            Change::Delete(key) => (key, None),
        };
        let Some(problem) = problem else {
            self.rejected.remove(&key[..]);
            return true;
        };
        self.rejected.insert(key.to_vec(), problem);
        false
    }

    /// Imports a change. A put that does not fit deletes the key, so that no older version remains.
    pub(super) async fn import(
        &mut self,
        change: Change,
        importer: &mut Importer,
    ) -> Result<(), Failure> {
        match (self.check(&change), change) {
            (true, Change::Put(record)) => importer.put(to_record(record)).await,
            (_, Change::Put(KeyValue { key, .. }) | Change::Delete(key)) if is_storable(&key) => {
                importer.delete(key).await
            }
            (_, Change::Put(_) | Change::Delete(_)) => Ok(()),
        }
    }

    pub(super) fn is_rejected(&self, key: &[u8]) -> bool {
        self.rejected.contains_key(key)
    }

    pub(super) fn rejected_keys(&self) -> usize {
        self.rejected.len()
    }

    /// Describes each key that does not fit.
    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        self.rejected.iter().map(|(key, problem)| {
            let ellipsis = if key.len() > SHOWN_KEY_BYTES { "…" } else { "" };
            format!(
                "key `{}{ellipsis}`: {problem}",
                escaped(&key[..key.len().min(SHOWN_KEY_BYTES)])
            )
        })
    }

    /// Fails if a key does not fit, unless such keys may be skipped.
    pub(super) fn require_fit(&self) -> Result<(), Failure> {
        let Some(first) = self.problems().next().filter(|_| !self.may_skip) else { return Ok(()) };
        let message = format!("{} keys do not fit; the first is {first}", self.rejected.len());
        Err(Failure::failed(message).hint(
            "`serve --value-bytes-max` raises the size limit of values, and --skip-incompatible \
             omits these keys",
        ))
    }

    fn problem(&self, record: &KeyValue) -> Option<String> {
        let (bytes, max) = (record.value.len(), self.value_bytes_max);
        if bytes > max {
            return Some(format!("the value has {bytes} bytes, more than the limit of {max}"));
        }
        let put = ImportChange::Put {
            key: &record.key[..],
            value: &record.value[..],
            create_revision: record.create_revision.cast_unsigned(),
            mod_revision: record.mod_revision.cast_unsigned(),
            version: record.version.cast_unsigned(),
        };
        import_problem(put).map(str::to_owned)
    }
}

/// Returns whether holdfast can store a key of this name.
fn is_storable(key: &Bytes) -> bool {
    import_problem(ImportChange::Delete { key }).is_none()
}

fn to_record(record: KeyValue) -> KeyRecord {
    KeyRecord {
        key: record.key,
        value: record.value,
        expires_ms: 0,
        lease: record.lease,
        create_revision: record.create_revision.cast_unsigned(),
        mod_revision: record.mod_revision.cast_unsigned(),
        version: record.version.cast_unsigned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(key: impl Into<Bytes>, value: &'static str) -> Change {
        let (key, value) = (key.into(), value.into());
        Change::Put(KeyValue {
            key,
            value,
            create_revision: 2,
            mod_revision: 2,
            version: 1,
            lease: 0,
        })
    }

    #[test]
    fn only_the_latest_version_of_a_key_must_fit() {
        let mut screen = Screen::new(4, false);
        for key in ["deleted", "kept", "replaced"] {
            assert!(!screen.check(&put(key, "too large")));
        }
        assert!(screen.check(&put("replaced", "fits")));
        assert!(screen.check(&Change::Delete("deleted".into())));
        let problems: Vec<_> = screen.problems().collect();
        assert_eq!(problems, ["key `kept`: the value has 9 bytes, more than the limit of 4"]);
        assert!(screen.require_fit().is_err());
    }

    #[test]
    fn long_and_reserved_keys_do_not_fit() {
        let mut screen = Screen::new(4, true);
        assert!(!screen.check(&put(vec![b'k'; 4_097], "")));
        assert!(!screen.check(&put(vec![0xff; 33], "")));
        assert!(screen.check(&put(vec![0xff; 32], "")));
        assert_eq!((screen.rejected_keys(), screen.require_fit()), (2, Ok(())));
    }
}
