//! Corrupt entry payloads on all three nodes. As long as one node has each entry, all nodes serve
//! it without operator action.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::path::Path;

use bytes::Bytes;
use engine::Dumped;
use engine::disk::simulated::{SimDisk, SimImage};
use fastrand::Rng;
use replica::{Answer, Input};
use state::{Command, Origin, State};

use crate::cluster::Cluster;

const KEYS: u64 = 40;
const VALUE_BYTES: usize = 300;

/// An idle cluster whose disks can be restored to their current contents.
struct Fixture {
    cluster: Cluster,
    images: BTreeMap<u64, SimImage>,
    /// For each node and entry index, the file and byte range of the entry's payload.
    payloads: BTreeMap<u64, BTreeMap<u64, (String, Range<u64>)>>,
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("key-{number}"))
}

fn value(number: u64) -> Bytes {
    Bytes::from(vec![u8::try_from(number).expect("the number is small"); VALUE_BYTES])
}

impl Fixture {
    /// Writes the test keys, then saves an image of each disk. The disks are stalled during the
    /// writes, so that many entries share one disk write.
    fn new((mut cluster, leader): (Cluster, u64)) -> Fixture {
        for first in (0..KEYS).step_by(10) {
            (1..=3).for_each(|id| cluster.disk(id).stall(20_000));
            let put = |number| {
                let command = Command::Put { key: key(number), value: value(number) };
                let request = cluster.propose(leader, Origin::NONE, &command);
                cluster.step();
                request
            };
            let requests: Vec<u64> = (first..first + 10).map(put).collect();
            for request in requests {
                assert!(matches!(cluster.answer(leader, request), Answer::Outcome(_)));
            }
        }
        cluster.run_until(|cluster| {
            let last = cluster.node(leader).raft().last_index();
            let mut nodes = 1..=3;
            let is_at_rest = |node: &replica::Replica<_, _>| {
                node.raft().applied_index() == last && node.engine().is_idle()
            };
            nodes.all(|id| is_at_rest(cluster.node(id))).then_some(())
        });
        let images = (1..=3).map(|id| (id, cluster.disk(id).snapshot())).collect();
        let payloads = (1..=3).map(|id| (id, payloads_on(cluster.disk(id)))).collect();
        Fixture { cluster, images, payloads }
    }

    /// Flips bits in payloads, on at most two nodes per entry. Returns the number of corrupted
    /// copies.
    fn damage(&mut self, random: &mut Rng) -> usize {
        let entries: Vec<u64> = self.payloads[&1].keys().copied().collect();
        let Fixture { cluster, images, payloads } = self;
        for (id, image) in images {
            cluster.disk(*id).kill();
            cluster.disk(*id).restore(image);
        }
        // Pick the first of three adjacent entries, each of which is corrupted on a different node.
        // The loop below adds random entries.
        let first = random.u64(..entries.len() as u64 - 2);
        let mut hits: Vec<(u64, u64)> = (1..=3).map(|id| (id, first + id - 1)).collect();
        for _ in 0..random.u64(..entries.len() as u64) {
            let (entry, spared) = (random.u64(..entries.len() as u64), 1 + random.u64(..3));
            if hits.iter().all(|(_, hit)| *hit != entry) {
                hits.extend((1..=3).filter(|id| *id != spared).map(|id| (id, entry)));
            }
        }
        for (id, entry) in &hits {
            let index = entries[usize::try_from(*entry).expect("the number is small")];
            let (file, place) = &payloads[id][&index];
            for _ in 0..=random.u64(..3) {
                let bit = place.start * 8 + random.u64(..(place.end - place.start) * 8);
                cluster.disk(*id).flip_bit(file, bit);
            }
        }
        hits.len()
    }

    /// Restarts all nodes, and asserts that they elect a leader and each serve every value.
    fn check(&mut self, what: &str) {
        (1..=3).for_each(|id| self.cluster.restart(id));
        let leader = self.cluster.leader();
        let request = self.cluster.put(leader);
        assert!(matches!(self.cluster.answer(leader, request), Answer::Outcome(_)), "{what}");
        for id in 1..=3 {
            let reply_to = self.cluster.reply_to();
            self.cluster.push(id, Input::Read(reply_to));
            let answer = self.cluster.answer(id, reply_to.request);
            assert!(matches!(answer, Answer::ReadNow), "{what}: {answer:?}");
            let wanted = |number| {
                let request = |state: &State| state.get(&key(number))?.value_request(&key(number));
                self.cluster.read(id, request).expect("the key exists, and its value is not inline")
            };
            let wanted = (0..KEYS).map(wanted).collect();
            for (number, found) in (0..KEYS).zip(self.cluster.fetch(id, wanted)) {
                assert_eq!(found, Some(value(number)), "{what}: node {id}, key {number}");
            }
        }
    }
}

fn payloads_on(disk: &SimDisk) -> BTreeMap<u64, (String, Range<u64>)> {
    let copy = SimDisk::new(0, engine::disk::simulated::SimFaults::none());
    copy.restore(&disk.snapshot());
    let (mut file, mut payloads) = (String::new(), BTreeMap::new());
    let shown = engine::dump(copy.handle(), Path::new("simulated"), &mut |dumped| {
        if let Dumped::Segment(segment) = &dumped {
            file = engine::format::slot_path(segment.slot);
        }
        if let Dumped::Record(record) = &dumped
            && record.kind == "entry"
            && !record.payload.is_empty()
        {
            let place = record.offset..record.offset + record.payload.len() as u64;
            payloads.insert(record.at.index, (file.clone(), place));
        }
        ControlFlow::Continue(())
    });
    shown.expect("the disk is intact");
    payloads
}

fn damage_everywhere(seeds: Range<u64>) {
    let mut fixture = Fixture::new(Cluster::led());
    let mut hits = 0;
    for seed in seeds.clone() {
        hits += fixture.damage(&mut Rng::with_seed(seed));
        fixture.check(&format!("seed {seed}"));
    }
    assert!(hits as u64 > 5 * (seeds.end - seeds.start), "{hits}");
}

/// Regression: each node had one flipped bit, in a different entry of the same disk write (frame).
/// Every node marked the whole frame as corrupt, so the cluster was down permanently.
#[test]
fn different_corrupt_entries_in_shared_frames_lose_no_data() {
    damage_everywhere(0..30);
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn five_hundred_cases_of_damage_on_all_nodes_are_served_without_an_operator() {
    damage_everywhere(0..500);
}
