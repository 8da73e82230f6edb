//! Exports from a fake cluster, reads the result back, and reads a snapshot of a real etcd.

use std::convert::Infallible;
use std::io::Cursor;

use bytes::Bytes;
use etcd_api::KeyValue;
use etcd_auth::{AuthStore, KeyAccess, Password};
use protocol::{Expiry, Item, LeaseStatus, RangeItem, Scan};

use crate::{
    Change, Export, ExportOptions, ExportSummary, Lease, ScanPage, Snapshot, SnapshotError, Source,
};

const REVISION: u64 = 1 << 50;
const NOW_MS: u64 = 1_700_000_000_000;

/// Sorted keys at [`REVISION`], served in short pages.
#[derive(Default)]
struct FakeCluster {
    items: Vec<RangeItem>,
    leases: Vec<LeaseStatus>,
}

impl Source for FakeCluster {
    type Error = Infallible;

    async fn scan(&mut self, scan: Scan) -> Result<ScanPage, Infallible> {
        let (min, max) = (scan.filter.mod_revision_min, scan.filter.mod_revision_max);
        let first = self.items.partition_point(|it| it.key < scan.range.start);
        let mut items = self.items[first..].iter().filter(|RangeItem { key, item }| {
            scan.range.contains(key)
                && item.mod_revision >= min
                && (max == 0 || item.mod_revision <= max)
        });
        let page = items.by_ref().take(100).cloned().collect();
        Ok(ScanPage { revision: REVISION, items: page, more: items.next().is_some() })
    }

    async fn leases(&mut self) -> Result<Vec<LeaseStatus>, Infallible> {
        Ok(self.leases.clone())
    }
}

fn item(
    key: impl Into<Bytes>,
    value: impl Into<Bytes>,
    mod_revision: u64,
    end: Expiry,
) -> RangeItem {
    let (value, session) = (value.into(), end.to_word());
    let item = Item { value, create_revision: 2, mod_revision, version: 3, session };
    RangeItem { key: key.into(), item }
}

async fn export(cluster: FakeCluster, window_bytes: usize) -> (Vec<u8>, ExportSummary) {
    let options = ExportOptions {
        now_ms: NOW_MS,
        window_bytes,
        with_users: true,
        storage_version: crate::STORAGE_VERSION_MIN,
        znodes: 0,
    };
    let Ok(mut export) = Export::begin(cluster, options).await;
    let mut file = Vec::new();
    while let Ok(Some(piece)) = export.next().await {
        file.extend(piece);
    }
    assert_eq!(file.len() as u64, export.summary().file_bytes);
    (file, export.summary().clone())
}

#[derive(Debug)]
struct Contents {
    changes: Vec<Change>,
    revision: u64,
    leases: Vec<Lease>,
    auth_store: AuthStore,
}

fn read(file: &[u8]) -> Result<Contents, SnapshotError> {
    let mut snapshot = Snapshot::open(Cursor::new(file))?;
    let (mut reader, mut changes) = (snapshot.changes()?, Vec::new());
    while let Some(change) = reader.next_change()? {
        changes.push(change);
    }
    let revision = reader.revision();
    let (leases, auth_store) = (snapshot.leases()?, snapshot.auth_store()?);
    snapshot.verify_digest()?;
    Ok(Contents { changes, revision, leases, auth_store })
}

fn puts(changes: &[Change]) -> Vec<&KeyValue> {
    changes
        .iter()
        .filter_map(|it| if let Change::Put(put) = it { Some(put) } else { None })
        .collect()
}

fn corpus_file(name: &str) -> Vec<u8> {
    std::fs::read(support::corpus::dir("etcd_snapshot_decode").join(name)).unwrap()
}

/// Returns a cluster with one key for each kind of key lifetime.
fn mixed_cluster() -> FakeCluster {
    let items = vec![
        item("ended lease", "1", 3, Expiry::Session(6)),
        item("ephemeral", "2", 4, Expiry::Session(7)),
        item("expiring", "3", 5, Expiry::Time(NOW_MS + 9_500)),
        item("leased", "4", 6, Expiry::Session(5)),
        item("permanent", "5", 7, Expiry::Never),
    ];
    let lease = |session, id, remaining_ms| LeaseStatus { session, id, ttl_s: 3_600, remaining_ms };
    let leases = vec![lease(4, 40, None), lease(5, -50, Some(90_001)), lease(6, 60, None)];
    FakeCluster { items, leases }
}

#[tokio::test]
async fn export_is_in_revision_order_for_every_window_size() {
    // Many keys share a revision, and the file has enough leaves for two levels of branches.
    let cluster = || {
        let key = |number: u64| {
            let value = vec![b'v'; if number.is_multiple_of(10) { 70_000 } else { 10 }];
            item(format!("key {number:04}"), value, 2 + number * 7_919 % 61, Expiry::Never)
        };
        FakeCluster { items: (0..700).map(key).collect(), leases: Vec::new() }
    };
    let mut expected = cluster().items;
    expected.sort_by_key(|it| it.item.mod_revision);
    let (file, _) = export(cluster(), usize::MAX).await;
    let contents = read(&file).unwrap();
    let found = puts(&contents.changes).into_iter().map(|it| (&it.key, &it.value));
    assert!(found.eq(expected.iter().map(|it| (&it.key, &it.item.value))));
    assert_eq!(contents.revision, REVISION);
    for window_bytes in [1, 100_000, 1 << 20] {
        assert!(export(cluster(), window_bytes).await.0 == file, "{window_bytes}");
    }
}

#[tokio::test]
async fn export_gives_every_expiring_key_a_lease_and_omits_ephemeral_keys() {
    let (file, summary) = export(mixed_cluster(), 1).await;
    assert_eq!((summary.keys, summary.leases, summary.omitted_keys), (4, 3, 1));
    let contents = read(&file).unwrap();
    let lease_of = |put: &KeyValue| {
        let lease = contents.leases.iter().find(|lease| lease.id == put.lease);
        lease.map(|lease| (lease.ttl, lease.remaining_ttl))
    };
    let leases: Vec<_> = puts(&contents.changes).into_iter().map(lease_of).collect();
    assert_eq!(leases, [Some((1, 0)), Some((10, 0)), Some((3_600, 91)), None]);
}

#[tokio::test]
async fn export_of_an_empty_cluster_keeps_its_revision() {
    let contents = read(&export(FakeCluster::default(), 1).await.0).unwrap();
    assert_eq!((contents.changes, contents.revision), (Vec::new(), REVISION));
    assert!(!contents.auth_store.is_enabled);
}

/// `HOLDFAST_REWRITE_GOLDEN=1` regenerates the golden file. Check it with `etcdutl` afterwards.
#[tokio::test]
async fn export_matches_golden_bytes() {
    let (file, _) = export(mixed_cluster(), usize::MAX).await;
    if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        std::fs::write(support::corpus::dir("etcd_snapshot_decode").join("export"), &file).unwrap();
    }
    assert!(file == corpus_file("export"));
}

/// That release did not record what an export omits.
#[test]
fn export_of_release_0_1_3_has_the_same_contents() {
    let [old, new] = ["export-0.1.3", "export"].map(|name| read(&corpus_file(name)).unwrap());
    assert_eq!((old.changes, old.revision, old.leases), (new.changes, new.revision, new.leases));
}

/// `docs/internals/etcd-snapshot.md` lists the commands that produced the file.
#[test]
fn snapshot_of_a_real_etcd_is_read() {
    let Contents { changes, revision, leases, auth_store } =
        read(&corpus_file("etcd-3.7")).unwrap();
    let numbers = |it: &KeyValue| (it.create_revision, it.mod_revision, it.version, it.lease);
    let found: Vec<_> = puts(&changes).into_iter().map(numbers).collect();
    let lease = leases[0].id;
    assert_eq!(found, [(2, 2, 1, 0), (2, 3, 2, 0), (4, 4, 1, 0), (5, 5, 1, lease)]);
    assert_eq!((changes.last(), revision), (Some(&Change::Delete("gone".into())), 6));
    assert_eq!((leases.len(), leases[0].ttl), (1, 3_600));

    let AuthStore { is_enabled, users, roles, .. } = auth_store;
    assert!(is_enabled);
    assert_eq!((&*users[0].name, &users[0].password), ("app", &Password::None));
    assert!(matches!(&users[1].password, Password::Hash(hash) if hash.starts_with(b"$2a$")));
    let permission = &roles[0].permissions[0];
    assert_eq!((permission.access, &*permission.range_end), (KeyAccess::Read, &b"citz"[..]));
}

#[test]
fn truncated_or_modified_snapshot_is_rejected() {
    let file = corpus_file("etcd-3.7");
    for bytes in (0..file.len()).step_by(509).chain([file.len() - 32, file.len() - 1]) {
        assert!(read(&file[..bytes]).is_err(), "{bytes}");
    }
    // Corrupt only the start of each page, because the page header and the first element headers
    // determine what the reader does.
    for offset in (0..file.len()).filter(|offset| offset % 4_096 < 96) {
        let mut modified = file.clone();
        modified[offset] ^= 1 << (offset % 8);
        assert!(read(&modified).is_err(), "{offset}");
    }
}

#[test]
fn branch_that_refers_to_itself_is_rejected() {
    let mut file = corpus_file("export");
    let root = file.len() / 4_096 - 1;
    let page = &mut file[root * 4_096..];
    page[8..12].copy_from_slice(&[1, 0, 1, 0]);
    page[24..32].copy_from_slice(&(root as u64).to_le_bytes());
    let error = read(&file).unwrap_err().to_string();
    assert_eq!(error, format!("the snapshot is corrupt: page {root} is referenced more than once"));
}

#[test]
fn etcd_snapshot_decode_corpus_yields_contents_or_an_error() {
    support::corpus::replay("etcd_snapshot_decode", 2, crate::etcd_snapshot_decode);
}
