//! Runs the client's example recipes unmodified while leaders are killed repeatedly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use client::{Client, Condition, Error, ErrorCode, KeyRange, LockGuard, Operation, Session};
use tests::cluster::{Cluster, PATIENCE};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::transactions::ready;
use super::{run, three_nodes};

macro_rules! example {
    ($name:ident, $path:literal) => {
        #[path = $path]
        #[expect(dead_code, unreachable_pub, reason = "the example is a standalone program")]
        mod $name;
    };
}

example!(barrier, "../../../client/examples/barrier.rs");
example!(counter, "../../../client/examples/counter.rs");
example!(partitions, "../../../client/examples/partitions.rs");
example!(queue, "../../../client/examples/queue.rs");
example!(read_write_lock, "../../../client/examples/read_write_lock.rs");
example!(zookeeper_lock, "../../../client/examples/zookeeper_lock.rs");

async fn session(client: &Client) -> Session {
    client.session(PATIENCE, "recipe").await.expect("the cluster is available")
}

const COUNTS: &str = "the sender is alive";

/// A count of the steps completed by all tasks of a test.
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
        self.0.subscribe().wait_for(|done| *done >= steps).await.expect(COUNTS);
    }

    /// Kills and restarts the leader after each quarter of `steps`, and waits for the last step.
    async fn outlasts_leaders(&self, cluster: &mut Cluster, steps: usize) {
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
struct Room(AtomicBool);

struct Guest(Arc<Room>);

impl Guest {
    fn enter(room: &Arc<Room>) -> Guest {
        assert!(!room.0.swap(true, Ordering::SeqCst), "the critical section is already occupied");
        Guest(room.clone())
    }
}

impl Drop for Guest {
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
        let client = ready(&cluster).await.with_timeout(PATIENCE);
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
        let all = progress.outlasts_leaders(&mut cluster, MEMBERS * ROUNDS);
        tokio::join!(all, members.join_all());
    });
}

/// Regression test: a member whose session had ended passed the barrier together with its
/// replacements.
#[test]
fn member_whose_session_has_ended_does_not_pass_the_barrier() {
    run(async {
        let cluster = three_nodes();
        let client = ready(&cluster).await.with_timeout(PATIENCE);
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
fn numbers_of_a_counter_are_taken_once_and_none_is_left_out() {
    const TAKERS: usize = 4;
    const TIMES: usize = 300;
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await.with_timeout(PATIENCE);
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
        let all = progress.outlasts_leaders(&mut cluster, TAKERS * TIMES);
        let mut taken = tokio::join!(all, takers.join_all()).1.concat();
        taken.sort_unstable();
        assert!(taken.into_iter().eq(0..(TAKERS * TIMES * 3).try_into().unwrap()));
    });
}

const PARTITIONS: usize = 7;

/// Tracks which member works on each partition, and how many steps each partition has had.
#[derive(Default)]
struct Floor {
    rooms: [Arc<Room>; PARTITIONS],
    steps: watch::Sender<[(usize, usize); PARTITIONS]>,
}

impl Floor {
    async fn work(
        self: Arc<Floor>,
        member: usize,
        session: Session,
        partition: usize,
        lock: LockGuard,
    ) -> client::Result<()> {
        let _guest = Guest::enter(&self.rooms[partition]);
        loop {
            let holds = Condition::holds(lock.name().clone(), lock.token());
            let step = [Operation::Require(holds), Operation::add(format!("p/{partition}"), 1)];
            session.transaction(step).await?;
            self.steps.send_modify(|steps| steps[partition] = (member, steps[partition].1 + 1));
        }
    }

    /// Waits until exactly these members have equal shares of the partitions and make progress on
    /// them.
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
        self.steps.subscribe().wait_for(are_shared).await.expect(COUNTS);
    }
}

#[test]
fn partitions_are_shared_by_who_is_there_and_never_worked_on_by_two() {
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await.with_timeout(PATIENCE);
        let floor = Arc::new(Floor::default());
        let join = async |member| {
            let (its_session, worker) = (session(&client).await, session(&client).await);
            let (share, floor) = (its_session.clone(), floor.clone());
            let work =
                move |partition, lock| floor.clone().work(member, worker.clone(), partition, lock);
            let task =
                tokio::spawn(async move { partitions::share(share, "g", PARTITIONS, work).await });
            (its_session, task)
        };
        let (first, its_work) = join(1).await;
        floor.is_shared_by(&[1]).await;
        let (second, _) = join(2).await;
        let (_third, _) = join(3).await;
        floor.is_shared_by(&[1, 2, 3]).await;

        let leader = cluster.leader().await;
        cluster.kill(leader);
        first.close().await.unwrap();
        // The member's worker may notice the lost lock first.
        if let Err(error) = its_work.await.unwrap() {
            assert_eq!(error.code(), ErrorCode::NotHolder);
        }
        floor.is_shared_by(&[2, 3]).await;
        cluster.start_node(leader);
        let _fourth = join(4).await;
        floor.is_shared_by(&[2, 3, 4]).await;
        second.close().await.unwrap();
        floor.is_shared_by(&[3, 4]).await;
    });
}

/// Regression test: a failed member kept its partitions, unprocessed, for as long as its session
/// lived.
#[test]
fn member_whose_work_has_failed_leaves_its_share_to_the_others() {
    run(async {
        let cluster = three_nodes();
        let client = ready(&cluster).await.with_timeout(PATIENCE);
        let work = |_, _| std::future::ready(Err(Error::NoEndpoints));
        let ended = partitions::share(session(&client).await, "g", PARTITIONS, work).await;
        assert_eq!(ended, Err(Error::NoEndpoints));
        while client.count(0, KeyRange::prefix("g/members/")).await.unwrap().count > 0 {}
    });
}

#[test]
fn jobs_of_a_queue_are_done_once_although_workers_end_in_between() {
    const JOBS: usize = 200;
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await.with_timeout(PATIENCE);
        let (progress, mut workers) = (Progress::new(), JoinSet::new());
        for faints_after in [10, 20, usize::MAX] {
            let (client, progress) = (client.clone(), progress.clone());
            workers.spawn(async move {
                loop {
                    let session = session(&client).await;
                    let mut worker = queue::Worker::new(&session, "q");
                    for _ in 0..faints_after {
                        let job = worker.take().await.unwrap();
                        let done = [b"done/", &job.name[..]].concat();
                        job.done(vec![Operation::add(done, 1)]).await.unwrap();
                        progress.step();
                    }
                    worker.take().await.unwrap();
                    session.close().await.unwrap();
                }
            });
        }
        let pusher = session(&client).await;
        let push = async {
            for job in 0..JOBS {
                queue::push(&pusher, "q", &job.to_string(), Vec::new()).await.unwrap();
            }
        };
        let all = async { tokio::join!(push, progress.outlasts_leaders(&mut cluster, JOBS)) };
        tokio::select! {
            _ = all => workers.shutdown().await,
            ended = workers.join_next() => panic!("a worker exited unexpectedly: {ended:?}"),
        }
        for job in 0..JOBS {
            let done = client.get(format!("done/{job}")).await.unwrap().item;
            assert_eq!(done.expect("the job was completed").value, "1", "job {job}");
        }
        assert_eq!(client.count(0, KeyRange::prefix("q/")).await.unwrap().count, 0);
    });
}

#[test]
fn lock_that_is_built_as_on_zookeeper_has_one_holder_at_a_time_in_the_order_of_the_queue() {
    const USERS: usize = 4;
    const TIMES: usize = 50;
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await.with_timeout(PATIENCE);
        let (progress, mut users) = (Progress::new(), JoinSet::new());
        let room = Arc::new(Room::default());
        let (last, _) = watch::channel(bytes::Bytes::new());
        let last = Arc::new(last);
        for _ in 0..USERS {
            let (session, progress) = (session(&client).await, progress.clone());
            let (room, last) = (room.clone(), last.clone());
            users.spawn(async move {
                for _ in 0..TIMES {
                    let lock = zookeeper_lock::acquire(&session, "z").await.unwrap();
                    let guest = Guest::enter(&room);
                    assert!(last.send_replace(lock.key.clone()) < lock.key, "the keys grow");
                    drop(guest);
                    lock.release().await.unwrap();
                    progress.step();
                }
            });
        }
        let all = progress.outlasts_leaders(&mut cluster, USERS * TIMES);
        tokio::join!(all, users.join_all());
    });
}

/// Tracks the readers in a shared critical section, and whether any two overlapped.
#[derive(Default)]
struct Library {
    readers: AtomicUsize,
    together: AtomicBool,
}

#[test]
fn many_read_at_once_and_one_changes_it_alone() {
    const GUESTS: usize = 6;
    const TIMES: usize = 60;
    run(async {
        let mut cluster = three_nodes();
        let client = ready(&cluster).await.with_timeout(PATIENCE);
        let (progress, mut guests) = (Progress::new(), JoinSet::new());
        let (room, library) = (Arc::new(Room::default()), Arc::new(Library::default()));
        for guest in 0..GUESTS {
            let (session, progress) = (session(&client).await, progress.clone());
            let (room, library) = (room.clone(), library.clone());
            guests.spawn(async move {
                for time in 0..TIMES {
                    if (guest + time).is_multiple_of(GUESTS) {
                        let guard = read_write_lock::write(&session, "l").await.unwrap();
                        let alone = Guest::enter(&room);
                        assert_eq!(library.readers.load(Ordering::SeqCst), 0);
                        drop(alone);
                        guard.release().await.unwrap();
                    } else {
                        let guard = read_write_lock::read(&session, "l").await.unwrap();
                        let others = library.readers.fetch_add(1, Ordering::SeqCst);
                        assert!(!room.0.load(Ordering::SeqCst), "a writer holds the lock");
                        library.together.fetch_or(others > 0, Ordering::SeqCst);
                        // A round trip while holding the lock lets other readers enter.
                        session.client().get("l").await.unwrap();
                        library.readers.fetch_sub(1, Ordering::SeqCst);
                        guard.release().await.unwrap();
                    }
                    progress.step();
                }
            });
        }
        let all = progress.outlasts_leaders(&mut cluster, GUESTS * TIMES);
        tokio::join!(all, guests.join_all());
        assert!(library.together.load(Ordering::SeqCst), "no readers ever overlapped");
    });
}

/// Regression test: the worker failed with the compaction error of its watch on the queue.
#[test]
fn worker_whose_job_takes_longer_than_changes_are_kept_goes_on_with_the_next_one() {
    run(async {
        let cluster = three_nodes();
        let client = ready(&cluster).await.with_timeout(PATIENCE);
        let session = session(&client).await;
        let mut worker = queue::Worker::new(&session, "q");
        queue::push(&session, "q", "long", Vec::new()).await.unwrap();
        let long = worker.take().await.unwrap();
        queue::push(&session, "q", "next", Vec::new()).await.unwrap();
        let now = client.put("now", "").await.unwrap();
        client.compact(now).await.unwrap();
        assert_eq!(worker.take().await.unwrap().name, "next");
        long.done(Vec::new()).await.unwrap();
    });
}

/// Regression test: the waiter hung until its session ended, although its queue key was deleted.
#[test]
fn place_in_the_queue_of_zookeepers_lock_that_somebody_has_deleted_is_an_error() {
    run(async {
        let cluster = three_nodes();
        let client = ready(&cluster).await.with_timeout(PATIENCE);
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
