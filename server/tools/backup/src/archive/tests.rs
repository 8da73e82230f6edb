//! Tests of the fold, the verification and their errors, on archives of random histories.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use objects::{Faults, Keys, Memory};
use znode::Mode;

use super::*;
use crate::audit::{AuditArgs, audit};
use crate::catalog::{Base, Object};
use crate::format::changes::{Change, ChangeHeader, ChangeWriter, LeaseState, Stamp};
use crate::format::{AclRecord, KeyRecord, LeaseRecord, Omissions, Reader, ZnodeRecord};

const CLUSTER: u128 = 0xc1;
const PATHS: [&str; 6] = ["/", "/a", "/a b", "/ab", "/a/b", "/a/b/c"];
const TTL_S: u64 = 30;

type State = BTreeMap<(u8, Bytes), Record>;

/// A history, with the state after each revision. Both lists are indexed by revision.
struct Model {
    changes: Vec<Vec<Change>>,
    states: Vec<State>,
    random: Rng,
}

/// An in-memory store with the archive of a [`Model`].
struct Fixture {
    model: Model,
    memory: Memory,
    store: Store,
    excluded: Vec<Bytes>,
}

/// Two revisions share each time stamp.
fn time_of(revision: u64) -> u64 {
    1_700_000_000_000 + revision / 2 * 1_000
}

fn index(revision: u64) -> usize {
    revision.try_into().unwrap()
}

/// Lease `id` has keys only in the 20 revisions up to `20 * id`, and ends in the last of them.
fn lease_at(revision: u64) -> i64 {
    revision.div_ceil(20).max(1).cast_signed()
}

fn lease_state(id: i64, seen_at: u64) -> LeaseState {
    let end = 20 * id.cast_unsigned();
    let ended_revision = if end <= seen_at { end } else { 0 };
    LeaseState { id, ttl_s: TTL_S, expires_ms: 1, ended_revision }
}

impl Model {
    fn new(seed: u64, revisions: u64) -> Model {
        let mut model = Model {
            changes: vec![Vec::new()],
            states: vec![State::new()],
            random: Rng::with_seed(seed),
        };
        for revision in 1..=revisions {
            let (mut state, mut changes) = (model.states.last().unwrap().clone(), Vec::new());
            for _ in 0..model.random.u64(..5) {
                changes.push(model.random_change(revision, &state));
                apply(&mut state, changes.last().unwrap());
            }
            if revision % 20 == 0 {
                for record in state.clone().into_values() {
                    if let Record::Key(KeyRecord { key, lease: 1.., .. }) = record {
                        changes.push(Change::Delete(key));
                        apply(&mut state, changes.last().unwrap());
                    }
                }
            }
            model.changes.push(changes);
            model.states.push(state);
        }
        model
    }

    fn random_change(&mut self, revision: u64, state: &State) -> Change {
        // Keys are prefixes of each other, and some end like the sort key of a metadata update.
        let key = [&b"k"[..], b"x/"][self.random.usize(..2)].iter().copied();
        let key: Bytes = key
            .chain((0..self.random.u64(..4)).map(|_| u8::from(self.random.u8(..3) == 0)))
            .collect();
        let value = Bytes::from(format!("secret-{revision}-{}", self.random.u64(..1_000)));
        let path = Bytes::from(PATHS[self.random.usize(..6)]);
        let mode = [Mode::Persistent, Mode::Ttl { ttl_ms: 5 }][self.random.usize(..2)];
        let creates = self.random.u32(..1_000);
        let metadata = znode::Record { pzxid: revision, creates, mode, ..Default::default() };
        let znode = |data| ZnodeRecord::new(path.clone(), &metadata, data);
        let exists = state.contains_key(&Change::DeleteZnode(path.clone()).position());
        let id = [1, 256, 70_000][self.random.usize(..3)];
        let record = KeyRecord { key, value, mod_revision: revision, ..KeyRecord::default() };
        match self.random.u64(..if revision < 30 { 7 } else { 16 }) {
            0..=2 => Change::Put(record),
            3 => Change::Put(KeyRecord { expires_ms: time_of(revision) + 5, ..record }),
            4 => Change::Put(KeyRecord { lease: lease_at(revision), ..record }),
            5 | 6 => Change::Delete(record.key),
            7 => {
                let entry = znode::AclEntry::anyone(znode::Permissions(creates % 15 + 1));
                Change::PutAcl(AclRecord { id, acl: znode::encode_acl(&[entry]).unwrap() })
            }
            8 => Change::DeleteAcl(id),
            9 => Change::DeleteZnode(path.clone()),
            10 => Change::PutZnode(znode(None)),
            11..=14 if exists => Change::UpdateZnode(znode(None)),
            _ => Change::PutZnode(znode(Some(record.value))),
        }
    }
}

fn apply(state: &mut State, change: &Change) {
    let record = match change.clone() {
        Change::Put(record) => Record::Key(record),
        Change::PutAcl(acl) => Record::Acl(acl),
        Change::PutZnode(znode) => Record::Znode(znode),
        Change::UpdateZnode(update) => {
            let Record::Znode(old) = &state[&change.position()] else { unreachable!() };
            Record::Znode(ZnodeRecord { data: old.data.clone(), ..update })
        }
        Change::Delete(_) | Change::DeleteAcl(_) | Change::DeleteZnode(_) => {
            state.remove(&change.position());
            return;
        }
    };
    state.insert(change.position(), record);
}

impl Fixture {
    fn new(seed: u64, keys: Option<Keys>) -> Fixture {
        let memory = Memory::new(seed);
        let store = memory.store().with_keys(keys);
        Fixture { model: Model::new(seed, 200), memory, store, excluded: Vec::new() }
    }

    /// Has bases at revisions 10 and 100, and files of 20 revisions from 11 to 190.
    fn regular(keys: Option<Keys>) -> Fixture {
        let fixture = Fixture::new(1, keys);
        fixture.put_base(10);
        fixture.put_base(100);
        for first in (11..190).step_by(20) {
            fixture.put_changes(first, first + 19);
        }
        fixture
    }

    fn put_base(&self, revision: u64) {
        self.put_base_with(revision, &self.model.states[index(revision)]);
    }

    fn put_base_with(&self, revision: u64, state: &State) {
        let (created_ms, has_tree) = (time_of(revision), revision >= 30);
        let header = Header { cluster: CLUSTER, revision, token: revision, created_ms, has_tree };
        let mut bytes = Vec::new();
        let mut writer = Writer::begin(&mut bytes, &header, &Omissions::default()).unwrap();
        let id = lease_at(revision + 1);
        let lease = Record::Lease(LeaseRecord { id, ttl_s: TTL_S, remaining_ms: TTL_S * 1_000 });
        for record in [&lease].into_iter().chain(state.values()) {
            writer.push(record).unwrap();
        }
        writer.finish().unwrap();
        self.store.put(&base_name(revision), &bytes).unwrap();
    }

    fn put_changes(&self, first: u64, last: u64) {
        let mut writer = ChangeWriter::default();
        for revision in first..=last {
            writer.begin(&Stamp { revision, time_ms: time_of(revision), user: Bytes::new() });
            for change in &self.model.changes[index(revision)] {
                writer.push(change);
            }
            writer.commit();
        }
        let (first_ms, last_ms, excluded) = (time_of(first), time_of(last), self.excluded.clone());
        let header = ChangeHeader {
            cluster: CLUSTER,
            first,
            last,
            first_ms,
            last_ms,
            token: last,
            excluded,
        };
        let leases = (lease_at(first)..=lease_at(last)).map(|id| lease_state(id, last));
        let mut bytes = Vec::new();
        writer.finish(&header, &leases.collect::<Vec<_>>(), &mut bytes).unwrap();
        self.store.put(&file_name(first, last), &bytes).unwrap();
    }

    fn archive(&self) -> Archive {
        ClusterArgs::default().open(&self.store).unwrap()
    }

    fn failure(&self, wanted: Wanted) -> String {
        self.archive().fold(wanted, None).err().expect("the fold fails").to_string()
    }

    fn problems(&self, deep: bool) -> String {
        audit(&mut self.archive(), &AuditArgs { deep, ..AuditArgs::default() })
            .unwrap()
            .problems
            .join("\n")
    }

    /// Checks that the fold is a valid backup with the model's state at `revision`.
    fn assert_folds(&self, archive: &mut Archive, wanted: Wanted, revision: u64) {
        let folded = archive.fold(wanted, None).unwrap();
        let (mut reader, mut records) =
            (Reader::open(folded.file.reader().unwrap()).unwrap(), vec![]);
        while let Some(block) = reader.next().unwrap() {
            records.extend(block);
        }
        let header = reader.header();
        assert_eq!((header.cluster, header.revision), (CLUSTER, revision));
        assert!(header.created_ms == time_of(revision) && header.token >= revision);
        let mut leases = Vec::new();
        records.retain(|record| {
            let Record::Lease(lease) = record else { return true };
            leases.push(lease.id);
            false
        });
        assert!(leases.iter().all(|id| *id >= lease_at(revision + 1)), "a lease has ended");
        assert!(revision.is_multiple_of(20) || leases.contains(&lease_at(revision)));
        let expected = self.model.states[index(revision)].values();
        let is_excluded =
            |it: &Record| self.excluded.iter().any(|p| it.position().1.starts_with(p));
        let expected: Vec<_> = expected.filter(|record| !is_excluded(record)).cloned().collect();
        assert_eq!(records, expected, "revision {revision}");
    }

    fn alter(&self, name: &str, edit: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.memory.raw(name).unwrap();
        edit(&mut bytes);
        self.memory.set_raw(name, bytes);
    }
}

fn base_name(revision: u64) -> String {
    Base { revision, time_ms: time_of(revision), bytes: 0 }.name(CLUSTER)
}

fn file_name(first: u64, last: u64) -> String {
    ChangeFile { first, last, time_ms: time_of(last), bytes: 0 }.name(CLUSTER)
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} are not all in: {text}");
}

#[test]
fn fold_equals_the_model_at_any_revision_with_overlapping_files_and_little_memory() {
    for seed in 0..12 {
        let mut fixture = Fixture::new(seed, (seed % 2 == 0).then(Keys::ephemeral));
        let bases = [5, 30 + fixture.model.random.u64(..70), 100 + fixture.model.random.u64(..100)];
        for revision in bases {
            fixture.put_base(revision);
        }
        let mut reached = 0;
        while reached < 200 {
            let first = (reached + 1_u64).saturating_sub(fixture.model.random.u64(..8)).max(1);
            reached = (reached + 1 + fixture.model.random.u64(..25)).min(200);
            fixture.put_changes(first, reached);
        }
        let mut archive = fixture.archive();
        archive.workspace.memory_bytes = [1, 400, 1 << 20][index(seed % 3)];
        for _ in 0..15 {
            let revision = 5 + fixture.model.random.u64(..196);
            fixture.assert_folds(&mut archive, Wanted::Revision(revision), revision);
        }
        fixture.assert_folds(&mut archive, Wanted::Revision(bases[1]), bases[1]);
        fixture.assert_folds(&mut archive, Wanted::Latest, 200);
        let report =
            audit(&mut archive, &AuditArgs { deep: true, ..AuditArgs::default() }).unwrap();
        assert_eq!((report.problems, report.bases_compared), (Vec::new(), 2), "seed {seed}");
    }
}

#[test]
fn time_selects_the_last_revision_that_is_not_later() {
    let fixture = Fixture::regular(None);
    let mut archive = fixture.archive();
    // Revisions 30 and 31 have the same time, but are in different files.
    for (time_ms, revision) in [
        (time_of(10), 11),
        (time_of(30) - 1, 29),
        (time_of(30), 31),
        (time_of(44) + 999, 45),
        (time_of(190), 190),
    ] {
        fixture.assert_folds(&mut archive, Wanted::Time(time_ms), revision);
    }
    let early = fixture.failure(Wanted::Time(time_of(10) - 1));
    assert_contains(&early, &["precedes the oldest base", "--revision 10"]);
    for late in [Wanted::Time(time_of(190) + 1), Wanted::Revision(191)] {
        assert_contains(&fixture.failure(late), &["ends earlier", "--revision 190"]);
    }
}

#[test]
fn point_in_a_gap_names_the_nearest_points_on_both_sides() {
    let fixture = Fixture::new(1, None);
    fixture.put_base(10);
    fixture.put_changes(11, 40);
    fixture.put_base(100);
    fixture.put_changes(101, 120);
    for wanted in [Wanted::Revision(41), Wanted::Revision(99), Wanted::Time(time_of(70))] {
        assert_contains(
            &fixture.failure(wanted),
            &["has a gap", "revision 40 (", "revision 100 ("],
        );
    }
    assert_contains(&fixture.problems(false), &["revisions 41 to 100 are missing"]);

    // `--allow-gaps` accepts only a gap after which the archive is restorable again.
    fixture.put_changes(131, 140);
    let args = AuditArgs { allow_gaps: true, ..AuditArgs::default() };
    let problems = audit(&mut fixture.archive(), &args).unwrap().problems;
    assert!(matches!(&problems[..], [only] if only.contains("121 to 130")), "{problems:?}");
}

#[test]
fn missing_change_file_is_an_error_even_for_the_latest_state() {
    let fixture = Fixture::regular(None);
    let mut listed_before = fixture.archive();
    fixture.memory.remove(&file_name(131, 150));
    assert_contains(
        &fixture.failure(Wanted::Latest),
        &["131 to 150 are missing", "--revision 130"],
    );
    assert_contains(&fixture.problems(false), &["131 to 150 are missing"]);
    let failure = listed_before.fold(Wanted::Latest, None).err().unwrap().to_string();
    assert_contains(&failure, &[&file_name(131, 150), "--revision 130"]);
    fixture.assert_folds(&mut fixture.archive(), Wanted::Revision(130), 130);
}

#[test]
fn objects_that_retention_deletes_during_a_verification_are_not_reported() {
    let fixture = Fixture::regular(None);
    let mut listed_before = fixture.archive();
    fixture.memory.remove(&base_name(10));
    fixture.memory.remove(&file_name(11, 30));
    assert_eq!(audit(&mut listed_before, &AuditArgs::default()).unwrap().problems, [""; 0]);
    assert_eq!(listed_before.catalog.spans()[0].first.revision, 100);
}

#[test]
fn damaged_change_file_is_named_unless_another_file_covers_it() {
    let edits: [fn(&mut Vec<u8>); 4] = [
        |bytes| bytes.truncate(bytes.len() - 1),
        |bytes| bytes.clear(),
        |bytes| bytes[300] ^= 1,
        |bytes| bytes.push(0),
    ];
    for keys in [None, Some(Keys::ephemeral())] {
        for edit in edits {
            let (fixture, name) = (Fixture::regular(keys.clone()), file_name(51, 70));
            fixture.alter(&name, edit);
            // Revision 51 is at the start of the file, and the damage may be at its end.
            for wanted in [Wanted::Revision(51), Wanted::Revision(99), Wanted::Time(time_of(60))] {
                let parts = [&name[..], "revision 50 (", "revision 100 ("];
                assert_contains(&fixture.failure(wanted), &parts);
            }
            assert_contains(&fixture.problems(false), &[&name]);
            fixture.put_changes(45, 60);
            fixture.put_changes(61, 75);
            fixture.assert_folds(&mut fixture.archive(), Wanted::Revision(99), 99);
        }
    }
}

#[test]
fn older_base_replaces_a_damaged_one() {
    let fixture = Fixture::regular(None);
    fixture.alter(&base_name(100), |bytes| bytes.truncate(bytes.len() - 1));
    let mut archive = fixture.archive();
    fixture.assert_folds(&mut archive, Wanted::Latest, 190);
    assert_contains(&archive.damage.concat(), &[&base_name(100), "truncated"]);

    fixture.alter(&base_name(10), |bytes| bytes[70] ^= 1);
    let parts = [&base_name(100), &base_name(10), "no revision of this archive is restorable"];
    assert_contains(&fixture.failure(Wanted::Latest), &parts);
}

#[test]
fn object_under_another_name_is_rejected() {
    for keys in [None, Some(Keys::ephemeral())] {
        let fixture = Fixture::regular(keys);
        for (from, to) in
            [(file_name(11, 30), file_name(171, 190)), (base_name(10), base_name(100))]
        {
            fixture.memory.set_raw(&to, fixture.memory.raw(&from).unwrap());
            assert_contains(&fixture.problems(false), &[&to]);
        }
        assert_contains(&fixture.failure(Wanted::Latest), &["--revision 170"]);
        fixture.assert_folds(&mut fixture.archive(), Wanted::Revision(170), 170);
    }
}

#[test]
fn wrong_key_and_store_outage_are_not_taken_for_damage() {
    let fixture = Fixture::regular(Some(Keys::ephemeral()));
    let other_key = fixture.memory.store().with_keys(Some(Keys::ephemeral()));
    let wrong_key = ClusterArgs::default().open(&other_key).unwrap();
    for (mut archive, hang, cause) in [(wrong_key, 0.0, "key"), (fixture.archive(), 1.0, "respond")]
    {
        fixture.memory.set_faults(Faults { hang, ..Faults::default() });
        assert_contains(&archive.fold(Wanted::Latest, None).err().unwrap().message, &[cause]);
        assert!(archive.damage.is_empty() && audit(&mut archive, &AuditArgs::default()).is_err());
    }
}

#[test]
fn deep_verification_finds_a_base_that_contradicts_the_changes() {
    let state = Model::new(1, 100).states.pop().unwrap();
    let (position, Record::Key(record)) = state.first_key_value().unwrap() else { unreachable!() };
    let (mut changed, mut removed, mut added) = (state.clone(), state.clone(), state.clone());
    apply(&mut changed, &Change::Put(KeyRecord { version: 9, ..record.clone() }));
    removed.remove(position);
    apply(&mut added, &Change::Put(KeyRecord { key: "z".into(), ..KeyRecord::default() }));
    for (state, problem) in
        [(changed, "` differs"), (removed, "only in the fold"), (added, "`z` is only in the base")]
    {
        let fixture = Fixture::regular(None);
        fixture.memory.remove(&base_name(100));
        fixture.put_base_with(100, &state);
        assert_eq!(fixture.problems(false), "");
        assert_contains(&fixture.problems(true), &[&base_name(100), problem]);
    }
}

#[test]
fn excluded_prefix_is_omitted_from_the_base_too() {
    let mut fixture = Fixture::new(2, None);
    fixture.put_base(50);
    fixture.excluded = vec!["x/".into()];
    fixture.put_changes(51, 90);
    fixture.put_base(90);
    let mut archive = fixture.archive();
    fixture.assert_folds(&mut archive, Wanted::Revision(51), 51);
    assert_eq!(fixture.problems(true), "");
}

/// Regression: only change files recorded exclusions, so a partial base passed for a complete one.
#[test]
fn exclusions_of_a_base_apply_until_the_next_base() {
    for keys in [None, Some(Keys::ephemeral())] {
        let fixture = Fixture::regular(keys);
        let (mut archive, excluded) = (fixture.archive(), [Bytes::from("x/")]);
        let base = archive.catalog.bases()[0];
        archive.stored.put_exclusions(base, &excluded).unwrap();
        for (revision, is_excluded) in [(10, true), (99, true), (100, false)] {
            let folded = archive.fold(Wanted::Revision(revision), None).unwrap();
            assert_eq!(
                folded.omissions.excluded.contains(b"x/1"),
                is_excluded,
                "revision {revision}"
            );
        }
        assert_eq!(fixture.problems(true), "");

        let name = base.exclusions_name(CLUSTER);
        let other = archive.catalog.bases()[1].exclusions_name(CLUSTER);
        fixture.memory.set_raw(&other, fixture.memory.raw(&name).unwrap());
        fixture.alter(&name, |bytes| bytes.truncate(bytes.len() - 1));
        assert_contains(&fixture.failure(Wanted::Revision(100)), &[&name, &other]);
    }
}

#[test]
fn archive_of_several_clusters_needs_a_choice() {
    let fixture = Fixture::regular(None);
    let other = Object::Base(Base { revision: 7, time_ms: 0, bytes: 0 }).name(u128::MAX);
    fixture.memory.set_raw(&other, Vec::new());
    let open =
        |id: Option<&str>| ClusterArgs { cluster: id.map(str::to_owned) }.open(&fixture.store);
    let failure = open(None).err().unwrap().to_string();
    assert_contains(&failure, &["2 clusters", "00c1, restorable up to revision 190", "--cluster"]);
    assert_eq!(open(Some("00")).unwrap().catalog.cluster(), CLUSTER);
    assert_contains(&open(Some("ab")).err().unwrap().message, &["no archive of cluster ab"]);
}
