//! Decides which of etcd's changes fit the limits of the target cluster, and passes the changes
//! that fit to the importer.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};

use backup::{Importer, KeyRecord};
use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use etcd_api::{KeyValue, PutRequest};
use etcd_snapshot::Change;
use prost::Message;
use protocol::ImportChange;
use state::import_problem;
use support::text::counted;

use super::limits::{ETCD_REQUEST, Footprint, Limits};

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
    limits: Limits,
    /// The size of a put for each key that fits, but is too large for a request to the etcd port.
    oversized: BTreeMap<Vec<u8>, u64>,
    /// The size of each key with its value, by a hash of the key. `None` unless the screen measures.
    sizes: Option<(RandomState, BTreeMap<u64, u64>)>,
}

impl Screen {
    pub(super) fn new(value_bytes_max: usize, may_skip: bool, limits: Limits) -> Screen {
        let (rejected, oversized) = Default::default();
        Screen { value_bytes_max, may_skip, rejected, limits, oversized, sizes: None }
    }

    /// Makes the screen add up the current keys, which takes memory for each key.
    pub(super) fn measuring(self) -> Screen {
        Screen { sizes: Some(Default::default()), ..self }
    }

    /// Records a change, and returns false if it is a put that does not fit.
    pub(super) fn check(&mut self, change: &Change) -> bool {
        let (key, problem) = match change {
            Change::Put(record) => (&record.key, self.problem(record)),
            Change::Delete(key) => (key, None),
        };
        self.measure(
            key,
            if let (Change::Put(record), None) = (change, &problem) { Some(record) } else { None },
        );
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
        self.rejected.iter().map(|(key, problem)| format!("{}: {problem}", describe(key)))
    }

    /// Describes each limit that etcd's clients would meet with the keys that fit.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some((key, bytes)) = self.oversized.iter().max_by_key(|(_, bytes)| **bytes) {
            let subject = match self.oversized.len() - 1 {
                0 => describe(key),
                others => format!("{} and {}", describe(key), counted(others, "smaller key")),
            };
            warnings.extend(self.limits.request_warning(&ETCD_REQUEST, &subject, *bytes));
        }
        if let Some((_, sizes)) = &self.sizes {
            let footprint = Footprint { keys: sizes.len() as u64, bytes: sizes.values().sum() };
            warnings.extend(self.limits.quota_warning(footprint));
            warnings.extend(self.limits.capacity_warnings(footprint));
        }
        warnings
    }

    /// Fails if a key does not fit, unless such keys may be skipped.
    pub(super) fn require_fit(&self) -> Result<(), Failure> {
        let Some(first) = self.problems().next().filter(|_| !self.may_skip) else { return Ok(()) };
        let message = match self.rejected.len() {
            1 => format!("1 key does not fit: {first}"),
            keys => format!("{keys} keys do not fit; the first is {first}"),
        };
        Err(Failure::failed(message).hint(
            "`serve --value-bytes-max` raises the size limit of values, and --skip-incompatible \
             omits these keys",
        ))
    }

    /// Records the size of `key`, whose current version is `stored`.
    fn measure(&mut self, key: &[u8], stored: Option<&KeyValue>) {
        let put = stored.map(|KeyValue { key, value, lease, .. }| PutRequest {
            key: key.clone(),
            value: value.clone(),
            lease: *lease,
            ..PutRequest::default()
        });
        match put.map(|put| put.encoded_len() as u64) {
            Some(bytes) if bytes > self.limits.request_bytes_max(&ETCD_REQUEST) => {
                self.oversized.insert(key.to_vec(), bytes)
            }
            _ => self.oversized.remove(key),
        };
        if let Some((hasher, sizes)) = &mut self.sizes {
            let hash = hasher.hash_one(key);
            match stored {
                Some(record) => sizes.insert(hash, (key.len() + record.value.len()) as u64),
                None => sizes.remove(&hash),
            };
        }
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

fn describe(key: &[u8]) -> String {
    let ellipsis = if key.len() > SHOWN_KEY_BYTES { "…" } else { "" };
    format!("key `{}{ellipsis}`", escaped(&key[..key.len().min(SHOWN_KEY_BYTES)]))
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
        let mut screen = Screen::new(4, false, Limits::default());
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
        let mut screen = Screen::new(4, true, Limits::default());
        assert!(!screen.check(&put(vec![b'k'; 4_097], "")));
        assert!(!screen.check(&put(vec![0xff; 33], "")));
        assert!(screen.check(&put(vec![0xff; 32], "")));
        assert_eq!((screen.rejected_keys(), screen.require_fit()), (2, Ok(())));
    }
}
