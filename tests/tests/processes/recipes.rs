//! Runs the client's example recipes unmodified while leaders are killed repeatedly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use client::{Client, Condition, Error, ErrorCode, KeyRange, LockGuard, Operation, Session};
use kit::cluster::Cluster;
use tests::cluster::{Observe, WAIT_TIMEOUT};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{one_node, ready, run, three_nodes};

macro_rules! example {
    ($name:ident, $path:literal) => {
        #[path = $path]
        #[expect(dead_code, unreachable_pub, reason = "the example is a standalone program")]
        mod $name;
    };
}

example!(barrier, "../../../clients/rust/examples/barrier.rs");
example!(counter, "../../../clients/rust/examples/counter.rs");
example!(partitions, "../../../clients/rust/examples/partitions.rs");
example!(read_write_lock, "../../../clients/rust/examples/read_write_lock.rs");
example!(zookeeper_lock, "../../../clients/rust/examples/zookeeper_lock.rs");

pub(super) async fn session(client: &Client) -> Session {
    client.session(WAIT_TIMEOUT, "recipe").await.expect("the cluster is available")
}

const SENDER_ALIVE: &str = "the sender is alive";

/// A count of the units of work completed by all tasks of a test. The test uses the count to decide
/// when to kill the leader.
#[derive(Clone)]
struct Progress(Arc<watch::Sender<usize>>);

impl Progress {
    fn new() -> Progress {
        Progress(Arc::new(watch::Sender::new(0)))
    }

    fn step(&self) {
        self.0.send_modify(|steps| *steps += 1);
    }

    async fn reaches(&self, steps: usize) {
        self.0.subscribe().wait_for(|done| *done >= steps).await.expect(SENDER_ALIVE);
    }

    /// Kills and restarts the leader after each quarter of `steps`, and waits for the last step.
    async fn kill_leaders_until(&self, cluster: &mut Cluster, steps: usize) {
        for quarter in 1..4 {
            self.reaches(steps * quarter / 4).await;
            let leader = cluster.leader().await;
            cluster.kill(leader);
            cluster.start_node(leader);
        }
        self.reaches(steps).await;
    }
}

/// A critical section that panics if two tasks enter it at once.
#[derive(Default)]
struct CriticalSection(AtomicBool);

struct SectionGuard(Arc<CriticalSection>);

impl SectionGuard {
    fn enter(section: &Arc<CriticalSection>) -> SectionGuard {
        assert!(
            !section.0.swap(true, Ordering::SeqCst),
            "the critical section is already occupied"
        );
        SectionGuard(section.clone())
    }
}

impl Drop for SectionGuard {
    fn drop(&mut self) {
        self.0.0.store(false, Ordering::SeqCst);
    }
}

#[test]
fn members_pass_a_barrier_only_together() {
    const MEMBERS: usize = 4;
    const ROUNDS: usize = 40;
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await;
        let progress = Progress::new();
        let (came, left) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let mut members = JoinSet::new();
        for _ in 0..MEMBERS {
            let (session, progress) = (session(&client).await, progress.clone());
            let (came, left) = (came.clone(), left.clone());
            members.spawn(async move {
                let barrier = barrier::Barrier::new(&session, "b", MEMBERS);
                for round in 1..=ROUNDS {
                    came.fetch_add(1, Ordering::SeqCst);
                    barrier.enter().await.unwrap();
                    assert_eq!(came.load(Ordering::SeqCst), round * MEMBERS);
                    left.fetch_add(1, Ordering::SeqCst);
                    barrier.leave().await.unwrap();
                    assert_eq!(left.load(Ordering::SeqCst), round * MEMBERS);
                    progress.step();
                }
            });
        }
        let all = progress.kill_leaders_until(&mut cluster, MEMBERS * ROUNDS);
        tokio::join!(all, members.join_all());
    });
}

/// Regression test: a barrier participant whose session had ended still passed the barrier,
/// together with the participants that replaced it.
#[test]
fn member_whose_session_has_ended_does_not_pass_the_barrier() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let gone = session(&client).await;
        let its_barrier = barrier::Barrier::new(&gone, "b", 2);
        let its_entry = tokio::spawn(async move { its_barrier.enter().await });
        while client.count(0, KeyRange::prefix("b/")).await.unwrap().count == 0 {}
        gone.close().await.unwrap();

        let (one, two) = tokio::join!(session(&client), session(&client));
        let [one, two] = [one, two].map(|session| barrier::Barrier::new(&session, "b", 2));
        let (first, second) = tokio::join!(one.enter(), two.enter());
        assert_eq!((first, second), (Ok(()), Ok(())));
        let lost = its_entry.await.unwrap().unwrap_err();
        assert_eq!(lost.code(), ErrorCode::SessionExpired);
    });
}

#[test]
fn counter_yields_each_number_exactly_once() {
    const TAKERS: usize = 4;
    const TIMES: usize = 300;
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await;
        let (progress, mut takers) = (Progress::new(), JoinSet::new());
        for _ in 0..TAKERS {
            let (session, progress) = (session(&client).await, progress.clone());
            takers.spawn(async move {
                let mut taken = Vec::new();
                for _ in 0..TIMES {
                    taken.extend(counter::take(&session, "c", 3).await.unwrap());
                    progress.step();
                }
                taken
            });
        }
        let all = progress.kill_leaders_until(&mut cluster, TAKERS * TIMES);
        let mut taken = tokio::join!(all, takers.join_all()).1.concat();
        taken.sort_unstable();
        assert!(taken.into_iter().eq(0..(TAKERS * TIMES * 3).try_into().unwrap()));
    });
}

const PARTITIONS: usize = 7;

/// Tracks which group member works on each partition (a share of the work in the `partitions`
/// example), and how many transactions have been committed for each partition.
#[derive(Default)]
struct Assignments {
    sections: [Arc<CriticalSection>; PARTITIONS],
    steps: watch::Sender<[(usize, usize); PARTITIONS]>,
}

impl Assignments {
    async fn work(
        self: Arc<Assignments>,
        member: usize,
        session: Session,
        partition: usize,
        lock: LockGuard,
    ) -> client::Result<()> {
        let _guest = SectionGuard::enter(&self.sections[partition]);
        loop {
            let holds = Condition::holds(lock.name().clone(), lock.token());
            let step = [Operation::Require(holds), Operation::add(format!("p/{partition}"), 1)];
            session.transaction(step).await?;
            self.steps.send_modify(|steps| steps[partition] = (member, steps[partition].1 + 1));
        }
    }

    /// Waits until exactly these group members have equal shares of the work partitions, and
    /// transactions commit for every partition.
    async fn is_shared_by(&self, members: &[usize]) {
        let before = *self.steps.borrow();
        let are_shared = |steps: &[(usize, usize); PARTITIONS]| {
            let go_on = steps.iter().zip(&before).all(|(now, before)| now.1 > before.1 + 10);
            let share = |member| steps.iter().filter(|(worker, _)| *worker == member).count();
            let fair = PARTITIONS / members.len()..=PARTITIONS.div_ceil(members.len());
            go_on
                && members.iter().all(|member| fair.contains(&share(*member)))
                && members.iter().map(|member| share(*member)).sum::<usize>() == PARTITIONS
        };
        self.steps.subscribe().wait_for(are_shared).await.expect(SENDER_ALIVE);
    }
}

#[test]
fn partitions_are_balanced_over_live_members_and_never_have_two_owners() {
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await;
        let assignments = Arc::new(Assignments::default());
        let join = async |member| {
            let (its_session, worker) = (session(&client).await, session(&client).await);
            let (share, assignments) = (its_session.clone(), assignments.clone());
            let work = move |partition, lock| {
                assignments.clone().work(member, worker.clone(), partition, lock)
            };
            let task =
                tokio::spawn(async move { partitions::share(share, "g", PARTITIONS, work).await });
            (its_session, task)
        };
        let (first, its_work) = join(1).await;
        assignments.is_shared_by(&[1]).await;
        let (second, _) = join(2).await;
        let (_third, _) = join(3).await;
        assignments.is_shared_by(&[1, 2, 3]).await;

        let leader = cluster.leader().await;
        cluster.kill(leader);
        first.close().await.unwrap();
        // The task of the group member whose session was closed may end with an error. That happens
        // if the member's worker is the first to notice that it has lost a partition's lock.
        if let Err(error) = its_work.await.unwrap() {
            assert_eq!(error.code(), ErrorCode::NotHolder);
        }
        assignments.is_shared_by(&[2, 3]).await;
        cluster.start_node(leader);
        let _fourth = join(4).await;
        assignments.is_shared_by(&[2, 3, 4]).await;
        second.close().await.unwrap();
        assignments.is_shared_by(&[3, 4]).await;
    });
}

/// Regression test: a group member whose work had failed kept its partitions until its session
/// ended. No other member could process them.
#[test]
fn member_whose_work_has_failed_leaves_its_share_to_the_others() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let work = |_, _| std::future::ready(Err(Error::NoEndpoints));
        let ended = partitions::share(session(&client).await, "g", PARTITIONS, work).await;
        assert_eq!(ended, Err(Error::NoEndpoints));
        while client.count(0, KeyRange::prefix("g/members/")).await.unwrap().count > 0 {}
    });
}

#[test]
fn zookeeper_style_lock_is_exclusive_and_fifo() {
    const USERS: usize = 4;
    const TIMES: usize = 50;
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await;
        let (progress, mut users) = (Progress::new(), JoinSet::new());
        let section = Arc::new(CriticalSection::default());
        let (last, _) = watch::channel(bytes::Bytes::new());
        let last = Arc::new(last);
        for _ in 0..USERS {
            let (session, progress) = (session(&client).await, progress.clone());
            let (section, last) = (section.clone(), last.clone());
            users.spawn(async move {
                for _ in 0..TIMES {
                    let lock = zookeeper_lock::acquire(&session, "z").await.unwrap();
                    let guest = SectionGuard::enter(&section);
                    assert!(last.send_replace(lock.key.clone()) < lock.key, "the keys grow");
                    drop(guest);
                    lock.release().await.unwrap();
                    progress.step();
                }
            });
        }
        let all = progress.kill_leaders_until(&mut cluster, USERS * TIMES);
        tokio::join!(all, users.join_all());
    });
}

/// Tracks the readers in a shared critical section, and whether any two overlapped.
#[derive(Default)]
struct SharedSection {
    readers: AtomicUsize,
    together: AtomicBool,
}

#[test]
fn read_write_lock_admits_many_readers_or_one_writer() {
    const CLIENTS: usize = 6;
    const TIMES: usize = 60;
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await;
        let (progress, mut guests) = (Progress::new(), JoinSet::new());
        let (section, shared) =
            (Arc::new(CriticalSection::default()), Arc::new(SharedSection::default()));
        for guest in 0..CLIENTS {
            let (session, progress) = (session(&client).await, progress.clone());
            let (section, shared) = (section.clone(), shared.clone());
            guests.spawn(async move {
                for time in 0..TIMES {
                    if (guest + time).is_multiple_of(CLIENTS) {
                        let guard = read_write_lock::write(&session, "l").await.unwrap();
                        let alone = SectionGuard::enter(&section);
                        assert_eq!(shared.readers.load(Ordering::SeqCst), 0);
                        drop(alone);
                        guard.release().await.unwrap();
                    } else {
                        let guard = read_write_lock::read(&session, "l").await.unwrap();
                        let others = shared.readers.fetch_add(1, Ordering::SeqCst);
                        assert!(!section.0.load(Ordering::SeqCst), "a writer holds the lock");
                        shared.together.fetch_or(others > 0, Ordering::SeqCst);
                        // A round trip while holding the lock lets other readers enter.
                        session.client().get("l").await.unwrap();
                        shared.readers.fetch_sub(1, Ordering::SeqCst);
                        guard.release().await.unwrap();
                    }
                    progress.step();
                }
            });
        }
        let all = progress.kill_leaders_until(&mut cluster, CLIENTS * TIMES);
        tokio::join!(all, guests.join_all());
        assert!(shared.together.load(Ordering::SeqCst), "no readers ever overlapped");
    });
}

/// Regression test: a waiting client's key was deleted from the lock's queue. Instead of failing,
/// the client hung until its session ended.
#[test]
fn zookeeper_style_lock_fails_if_its_queue_key_is_deleted() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let (first, second) = tokio::join!(session(&client), session(&client));
        let lock = zookeeper_lock::acquire(&first, "z").await.unwrap();
        let waiting =
            tokio::spawn(async move { zookeeper_lock::acquire(&second, "z").await.map(drop) });
        let behind = KeyRange::prefix("z/").after(&lock.key);
        while client.delete_range(behind.clone()).await.unwrap().deleted == 0 {}
        lock.release().await.unwrap();
        assert_eq!(waiting.await.unwrap().unwrap_err().code(), ErrorCode::NotHolder);
    });
}
