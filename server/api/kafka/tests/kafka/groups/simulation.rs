//! Members join, commit, stall and die while nodes are restarted and isolated.
//!
//! The environment selects the [seeds](crate::harness::seeds). Each member continues a partition from
//! the offset that it has fetched, so only a fault of the coordinator can make an offset go back.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures_util::future::join_all;
use kafka_protocol::ResponseError::{
    self, CoordinatorNotAvailable, IllegalGeneration, MemberIdRequired, NotCoordinator,
    RebalanceInProgress, UnknownMemberId,
};
use kafka_protocol::messages::FindCoordinatorRequest;
use kafka_protocol::protocol::{Request, StrBytes};
use protocol::Limits;
use service::simulated::Cluster;
use tokio::time::{Instant, timeout};

use super::{GROUP, Member, PARTITIONS, TOPIC, describe, fetch_request, result, run_on};
use crate::harness::{Brokers, Connection, wait_ms};

const MEMBERS: usize = 4;
const FAULTY_PERIOD: Duration = Duration::from_secs(30);
/// A few session and rebalance timeouts.
const RECOVERY_MAX: Duration = Duration::from_mins(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);

/// The history of the coordinator's responses to the members.
#[derive(Default)]
struct History {
    /// The highest offset of each partition that was acknowledged or fetched.
    floors: [i64; PARTITIONS as usize],
    /// The highest offset of each partition that was sent.
    ceilings: [i64; PARTITIONS as usize],
    /// The leader's proposal that each generation has distributed.
    proposals: BTreeMap<i32, u64>,
    last_proposal: u64,
    /// The generation of each member's last successful heartbeat.
    beats: [Option<i32>; MEMBERS],
    commits: u64,
}

struct World<'a> {
    brokers: &'a Brokers,
    history: RefCell<History>,
    is_faulty: Cell<bool>,
}

/// A process that consumes in the group.
struct Process<'a> {
    world: &'a World<'a>,
    index: usize,
    random: Rng,
    member: Member,
    client: Option<Connection>,
}

impl Process<'_> {
    async fn run(mut self) {
        let instance = self.random.bool().then(|| format!("static{}", self.index).into());
        let new = Member { instance, ..Member::new() };
        self.member = new.clone();
        loop {
            let ended = self.take_part().await;
            self.world.history.borrow_mut().beats[self.index] = None;
            match ended {
                Ok(()) | Err(UnknownMemberId) => self.member = new.clone(),
                Err(MemberIdRequired | RebalanceInProgress | IllegalGeneration) => {}
                Err(NotCoordinator | CoordinatorNotAvailable) => self.client = None,
                Err(other) => panic!("member {} got {other}", self.index),
            }
            wait_ms(self.random.u64(..50)).await;
        }
    }

    /// Takes part in one generation. Returns `Ok` if the process has died.
    async fn take_part(&mut self) -> Result<(), ResponseError> {
        let partitions = self.join().await?;
        let mut offsets = self.fetch(&partitions).await?;
        loop {
            wait_ms(self.random.u64(..200)).await;
            let fault = if self.world.is_faulty.get() { self.random.u32(..200) } else { u32::MAX };
            match fault {
                0 => wait_ms(self.random.u64(..10_000)).await,
                1 => return Ok(()),
                2 => return self.call(3, &self.member.leave()).await.map(drop),
                _ => {}
            }
            match self.work(&mut offsets).await {
                // A consumer keeps its partitions while it looks for the coordinator.
                Err(NotCoordinator | CoordinatorNotAvailable) => self.client = None,
                result => result?,
            }
        }
    }

    /// Joins and syncs, and returns the member's partitions.
    async fn join(&mut self) -> Result<Vec<i32>, ResponseError> {
        // Large metadata splits changes into several writes.
        self.member.protocols[0].1 = Bytes::from(vec![0; self.random.usize(..6_000)]);
        let joined = self.call(5, &self.member.join()).await?;
        if matches!(result(joined.error_code), Ok(()) | Err(MemberIdRequired)) {
            (self.member.id, self.member.generation) = (joined.member_id, joined.generation_id);
        }
        result(joined.error_code)?;
        self.world.history.borrow_mut().last_proposal += 1;
        let proposal = self.world.history.borrow().last_proposal;
        let mut shares: Vec<(&StrBytes, String)> =
            joined.members.iter().map(|it| (&it.member_id, proposal.to_string())).collect();
        for partition in (0..PARTITIONS).filter(|_| !joined.members.is_empty()) {
            shares[self.random.usize(..joined.members.len())]
                .1
                .extend([" ", &partition.to_string()]);
        }
        let shares: Vec<_> = shares.iter().map(|(id, share)| (*id, share.as_str())).collect();
        wait_ms(self.random.u64(..300)).await;
        let synced = self.call(3, &self.member.sync(&shares)).await?;
        result(synced.error_code)?;
        let mut words = str::from_utf8(&synced.assignment).unwrap().split(' ');
        let (proposal, generation) =
            (words.next().unwrap().parse().unwrap(), self.member.generation);
        let first =
            *self.world.history.borrow_mut().proposals.entry(generation).or_insert(proposal);
        assert_eq!(first, proposal, "generation {generation} has two assignments");
        Ok(words.map(|partition| partition.parse().unwrap()).collect())
    }

    /// Fetches offsets, and checks them against the history.
    async fn fetch(&mut self, partitions: &[i32]) -> Result<Vec<(i32, i64)>, ResponseError> {
        let floors = self.world.history.borrow().floors;
        let response = self.call(7, &fetch_request(TOPIC, partitions)).await?;
        result(response.error_code)?;
        let mut history = self.world.history.borrow_mut();
        let offsets = response.topics[0].partitions.iter().map(|it| {
            let (index, offset) =
                (usize::try_from(it.partition_index).unwrap(), it.committed_offset.max(0));
            let possible = floors[index]..=history.ceilings[index];
            assert!(
                possible.contains(&offset),
                "partition {index}: {offset} is not in {possible:?}"
            );
            history.floors[index] = history.floors[index].max(offset);
            (it.partition_index, offset)
        });
        Ok(offsets.collect())
    }

    /// Commits, sends a heartbeat, and sometimes checks the offsets of all partitions.
    async fn work(&mut self, offsets: &mut [(i32, i64)]) -> Result<(), ResponseError> {
        for (partition, offset) in &mut *offsets {
            let ceiling =
                &mut self.world.history.borrow_mut().ceilings[usize::try_from(*partition).unwrap()];
            *offset += 1;
            *ceiling = (*ceiling).max(*offset);
        }
        let response = self.call(7, &self.member.commit(offsets)).await?;
        for (&(partition, offset), answer) in offsets.iter().zip(&response.topics[0].partitions) {
            result(answer.error_code)?;
            let mut history = self.world.history.borrow_mut();
            history.commits += 1;
            let floor = &mut history.floors[usize::try_from(partition).unwrap()];
            *floor = (*floor).max(offset);
        }
        result(self.call(3, &self.member.heartbeat()).await?.error_code)?;
        self.world.history.borrow_mut().beats[self.index] = Some(self.member.generation);
        if self.random.u32(..4) == 0 {
            self.fetch(&all_partitions()).await?;
        }
        Ok(())
    }

    /// Sends a request to the coordinator that a random node names. A closed connection or a timeout
    /// counts as `COORDINATOR_NOT_AVAILABLE`.
    async fn call<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, ResponseError> {
        let brokers = self.world.brokers;
        let called = timeout(REQUEST_TIMEOUT, async {
            if self.client.is_none() {
                let find = FindCoordinatorRequest::default().with_key(GROUP.into());
                let found = brokers.connect(self.random.u64(1..=3)).call(2, &find).await.ok()?;
                self.client = Some(brokers.connect(found.node_id.0.try_into().ok()?));
            }
            self.client.as_mut()?.call(version, request).await.ok()
        });
        called.await.ok().flatten().ok_or(CoordinatorNotAvailable)
    }
}

fn all_partitions() -> Vec<i32> {
    (0..PARTITIONS.cast_signed()).collect()
}

async fn inject_faults(brokers: &Brokers, random: &mut Rng) {
    let end = Instant::now() + FAULTY_PERIOD;
    while Instant::now() < end {
        wait_ms(random.u64(500..4_000)).await;
        let leader = brokers.service(random.u64(1..=3)).view().leader.map(|leader| leader.node);
        let node = leader.filter(|_| random.u32(..4) > 0).unwrap_or_else(|| random.u64(1..=3));
        match random.u32(..8) {
            0 => (1..=3).for_each(|node| brokers.restart(node)),
            1..4 => brokers.restart(node),
            _ => {
                brokers.cluster().isolate(node);
                wait_ms(random.u64(..3_000)).await;
                brokers.cluster().reconnect();
            }
        }
    }
}

/// Waits until all members have sent heartbeats in one generation of a stable group.
async fn until_stable(world: &World<'_>) {
    world.history.borrow_mut().beats = [None; MEMBERS];
    loop {
        wait_ms(500).await;
        let beats = world.history.borrow().beats;
        if beats.iter().all(|beat| beat.is_some() && *beat == beats[0]) {
            let described = describe(&mut world.brokers.client(), GROUP).await.unwrap();
            if (described.group_state.as_str(), described.members.len()) == ("Stable", MEMBERS) {
                return;
            }
        }
    }
}

/// Returns the number of acknowledged offsets and of assigned generations.
fn simulate(seed: u64) -> (u64, usize) {
    let (mut random, mut counts) = (Rng::with_seed(seed), (0, 0));
    run_on(Cluster::with_limits(3, Limits::with_value_bytes_max(8 << 10)), 3, async |brokers| {
        let world = World { brokers, history: RefCell::default(), is_faulty: Cell::new(true) };
        let mut process = |index| Process {
            world: &world,
            index,
            random: random.fork(),
            member: Member::new(),
            client: None,
        };
        let mut auditor = process(MEMBERS);
        let members = join_all((0..MEMBERS).map(|index| process(index).run()));
        let script = async {
            inject_faults(brokers, &mut random).await;
            world.is_faulty.set(false);
            timeout(RECOVERY_MAX, until_stable(&world)).await.expect("the group becomes stable");
            auditor.fetch(&all_partitions()).await.unwrap();
        };
        tokio::select! {
            biased;
            () = script => {}
            _ = members => {}
        }
        let history = world.history.borrow();
        counts = (history.commits, history.proposals.len());
    });
    counts
}

#[test]
fn offsets_never_go_back_and_each_generation_has_one_assignment() {
    for seed in crate::harness::seeds(2) {
        let (commits, generations) = std::panic::catch_unwind(|| simulate(seed))
            .unwrap_or_else(|_| panic!("failed with HOLDFAST_KAFKA_SEED={seed}"));
        assert!(commits > 0 && generations > 0, "seed {seed} has made no progress");
    }
}
