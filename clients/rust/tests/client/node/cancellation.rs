//! Cancels each public call at each of its await points, and then checks the client and the cluster.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use client::{LockGuard, Session};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use tokio::sync::Notify;
use tokio::task::yield_now;

use super::*;

/// The size of the client's queue, in bytes.
const QUEUE_BYTES: usize = 1_000;

/// When to drop a future.
#[derive(Clone, Copy, Debug)]
struct Cut {
    polls: u32,
    /// How often other tasks run after the last poll. `None` lets them run until the future is woken.
    turns: Option<u64>,
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Woken>) {
        self.0.notify_one();
    }
}

impl Cut {
    /// Runs `future` up to this cut. Returns its output if it has completed by then.
    async fn run<T>(self, future: impl Future<Output = T>) -> Option<T> {
        let (woken, mut future) = (Arc::new(Woken(Notify::new())), pin!(future));
        let waker = Waker::from(Arc::clone(&woken));
        for poll in 1..=self.polls {
            if let Some(output) = poll_once(future.as_mut(), &waker) {
                return Some(output);
            }
            if poll < self.polls || self.turns.is_none() {
                in_time(woken.0.notified()).await;
            }
        }
        for _ in 0..self.turns.unwrap_or(0) {
            yield_now().await;
        }
        None
    }
}

fn poll_once<T>(future: std::pin::Pin<&mut impl Future<Output = T>>, waker: &Waker) -> Option<T> {
    match future.poll(&mut Context::from_waker(waker)) {
        std::task::Poll::Ready(output) => Some(output),
        std::task::Poll::Pending => None,
    }
}

struct Setup {
    node: Fake,
    client: Client,
    session: Session,
}

impl Setup {
    async fn new(seed: u64) -> Setup {
        let node = Fake::leader().await;
        let mut options = ClientOptions::default();
        options.seed = Some(seed);
        options.queue_bytes_max = QUEUE_BYTES;
        let client = Client::connect(&[node.addr()], options).unwrap();
        let session = client.session(60 * TTL, "test").await.unwrap();
        for key in ["a", "b", "c"] {
            session.put(key, "1").await.unwrap();
        }
        Setup { node, client, session }
    }

    async fn hold(&self) -> LockGuard {
        self.session.lock("l", Wait::Try).await.unwrap().unwrap()
    }

    /// Runs `call` up to `cut` while the lock is held, until the node has queued the call.
    async fn contend<T>(&self, cut: Cut, call: impl Future<Output = T>) -> Option<T> {
        let guard = self.hold().await;
        let release = async move {
            self.node.until(|state| state.waiters == 1).await;
            drop(guard);
            std::future::pending().await
        };
        tokio::select! {
            biased;
            output = cut.run(call) => output,
            output = release => output,
        }
    }

    /// Checks that a cancelled call has left nothing behind.
    async fn check(&self, context: &str) {
        self.client.settle().await.expect(context);
        // This put needs the whole queue. Its response also follows the cancellation of any watch.
        self.session.put("last", vec![0; QUEUE_BYTES]).await.expect(context);
        assert!(!self.session.is_lost(), "{context}");
        let check = |state: &fake::State| {
            let found = (state.sessions.len(), state.held, state.waiters, state.watches.len());
            assert_eq!(found, (1, 0, 0, 0), "sessions, locks, waiters and watches: {context}");
            assert!(!state.keys.contains_key(&b"elections/l"[..]), "{context}");
            true
        };
        self.node.until(check).await;
    }
}

/// Runs one call up to a cut, and returns whether the call has completed.
type Case = for<'a> fn(&'a Setup, Cut) -> LocalBoxFuture<'a, bool>;

/// Lists cases. The body of each is an `Option` of a `Result`, which is `None` if it was cut.
macro_rules! cases {
    (|$it:ident, $cut:ident| $($name:ident => $body:expr,)*) => {
        [$((stringify!($name), (|$it, $cut| {
            async move { $body.transpose().unwrap().is_some() }.boxed_local()
        }) as Case)),*]
    };
}

/// Runs each case with four timings. `HOLDFAST_CANCEL_SEEDS` sets another number.
async fn cancel_everywhere(cases: &[(&str, Case)]) {
    let seeds: u64 =
        std::env::var("HOLDFAST_CANCEL_SEEDS").map_or(4, |count| count.parse().unwrap());
    for (name, case) in cases {
        for seed in 0..seeds {
            let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            for polls in 0.. {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                // The first two seeds cut immediately before and after each response.
                let turns = match seed {
                    0 => Some(0),
                    1 => None,
                    _ => Some(random >> 61),
                };
                let (setup, cut) = (Setup::new(seed).await, Cut { polls, turns });
                let has_completed = case(&setup, cut).await;
                setup.check(&format!("{name}, seed {seed}, {cut:?}")).await;
                setup.node.shut_down().await;
                if has_completed {
                    break;
                }
            }
        }
    }
}

#[tokio::test]
async fn reads_and_writes_can_be_cancelled_everywhere() {
    cancel_everywhere(&cases! { |it, cut|
        get => cut.run(it.client.get("a")).await,
        get_at => cut.run(it.client.get_at(2, "a")).await,
        put => cut.run(it.client.put("a", "2")).await,
        session_put => cut.run(it.session.put("a", "2")).await,
        delete => cut.run(it.session.delete("a")).await,
        delete_range => cut.run(it.client.delete_range(KeyRange::all())).await,
        compare_and_set => cut.run(it.session.compare_and_set("d", Expect::Absent, None)).await,
        add => cut.run(it.session.add("a", 1)).await,
        put_with_ttl => cut.run(it.client.put_with_ttl("a", "2", TTL)).await,
        put_ephemeral => cut.run(it.session.put_ephemeral("a", "2")).await,
        range => cut.run(it.client.range(KeyRange::all(), 0)).await,
        count => cut.run(it.client.count(0, KeyRange::all())).await,
        history => cut.run(it.client.history("a", 0, 0)).await,
        compact => cut.run(it.client.compact(2)).await,
        lock_state => cut.run(it.client.lock_state("l")).await,
        status => cut.run(it.client.status(&it.node.addr())).await,
        settle => cut.run(it.client.settle()).await,
        waiting_for_room => cut.run(async {
            let put = || it.client.put("a", vec![0; QUEUE_BYTES]);
            tokio::try_join!(put(), put(), put())
        }).await,
        draft => cut.run(async {
            let mut draft = it.session.draft();
            let value = draft.get("a").await?;
            draft.put("b", value.unwrap());
            draft.commit().await
        }).await,
        get_many => cut.run(it.client.get_many(["a", "b", "d"])).await,
        pipeline => cut.run(async {
            let mut pipeline = it.session.pipeline();
            for number in 0..40 {
                pipeline.get("a").put("b", number.to_string());
            }
            pipeline.run().await.into_iter().collect::<client::Result<Vec<_>>>()
        }).await,
    })
    .await;
}

#[tokio::test]
async fn sessions_locks_and_elections_can_be_cancelled_everywhere() {
    cancel_everywhere(&cases! { |it, cut|
        session => cut.run(it.client.session(TTL, "other")).await,
        close => cut.run(it.client.session(TTL, "other").await.unwrap().close()).await,
        try_lock => cut.run(it.session.lock("l", Wait::Try)).await,
        free_lock => cut.run(it.session.lock("l", Wait::Forever)).await,
        held_lock => it.contend(cut, it.session.lock("l", Wait::Forever)).await,
        own_free_lock => cut.run(it.client.lock("l", Wait::Forever, TTL, "other")).await,
        own_held_lock => it.contend(cut, it.client.lock("l", Wait::Forever, TTL, "other")).await,
        release => cut.run(it.hold().await.release()).await,
        campaign => it.contend(cut, it.session.campaign("l", "me", Wait::Forever)).await,
        proclaim => {
            let mut leads = it.session.campaign("l", "me", Wait::Try).await.unwrap().unwrap();
            cut.run(leads.proclaim("again")).await
        },
        resign => {
            let leads = it.session.campaign("l", "me", Wait::Try).await.unwrap().unwrap();
            cut.run(leads.resign()).await
        },
    })
    .await;
}

/// After a cut, each of these methods must return what the cancelled call would have.
#[tokio::test]
async fn cancel_safe_methods_lose_nothing() {
    cancel_everywhere(&cases! { |it, cut|
        watch => cut.run(it.client.watch(Watch::new(KeyRange::all()))).await,
        pages => {
            let mut pages = it.client.pages(Scan { limit: 1, ..Scan::new(KeyRange::all()) });
            let first = cut.run(pages.next()).await;
            let expected = if first.is_some() { "b" } else { "a" };
            assert_eq!(pages.next().await.unwrap().unwrap().items[0].key, expected);
            first
        },
        mirror => {
            let mut mirror = it.client.mirror(KeyRange::all());
            let first = cut.run(mirror.next()).await;
            assert_eq!(catch_up(&mut mirror).await.len(), if first.is_some() { 0 } else { 3 });
            first
        },
        watcher => {
            let mut watcher = it.client.watch(Watch::new(KeyRange::all())).await.unwrap();
            it.client.put("a", "2").await.unwrap();
            let first = cut.run(watcher.next()).await;
            assert_eq!(catch_up(&mut watcher).await.len(), usize::from(first.is_none()));
            first
        },
        observer => {
            let _leads = it.session.campaign("l", "me", Wait::Try).await.unwrap();
            let mut observer = it.client.observe("l");
            let first = cut.run(observer.next()).await;
            if first.is_none() {
                assert_eq!(in_time(observer.next()).await.unwrap().unwrap().value, "me");
            }
            first
        },
    })
    .await;
}
