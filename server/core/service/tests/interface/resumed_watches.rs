//! Tests of watches that resume below the window, and so read the feed.

use protocol::{KeyRange, Operation, Watch};
use service::simulated::{Cluster, Settings};
use service::{Op, Output, WatchPolicy};

use crate::client::{Client, execute, put, transaction};

const POLICIES: [WatchPolicy; 2] = [WatchPolicy::Native, WatchPolicy::Local];
const WATCHES: usize = 40;

/// A node with a small window and small runs, and every change that it has made.
struct Feed {
    cluster: Cluster,
    changes: Vec<(u64, String)>,
    /// The number of pages that watches have received.
    pages: usize,
}

impl Feed {
    /// Makes one revision of each list of keys, and waits until most have left the window.
    fn of(revisions: impl IntoIterator<Item = Vec<String>>) -> Feed {
        let mut settings = Settings::default();
        (settings.history.changes, settings.tuning.run_changes) = (4, 8);
        let mut cluster = Cluster::with_settings(1, settings);
        let revisions: Vec<_> = revisions.into_iter().collect();
        let puts = |keys: &Vec<String>| {
            transaction(keys.iter().map(|key| Operation::put(key.clone(), "value")))
        };
        let last = execute(&mut cluster, revisions.iter().map(puts));
        assert_eq!(last, 1 + revisions.len() as u64);
        execute(&mut cluster, (0..8).map(|_| put("other", 1)));
        let mut client = Client::of(&cluster, 1);
        let is_compacted = |cluster: &mut Cluster| {
            let watch =
                Watch { previous: true, wait: false, ..Watch::after(KeyRange::all(), last) };
            client.submit(protocol::Request::Watch(watch));
            matches!(client.next(cluster), Output::Reply { result: Err(_), .. }).then_some(())
        };
        cluster.run_until(is_compacted);
        (0..100).for_each(|_| cluster.step());
        let changes = (2..)
            .zip(revisions)
            .flat_map(|(revision, keys)| keys.into_iter().map(move |key| (revision, key)));
        Feed { cluster, changes: changes.collect(), pages: 0 }
    }

    /// A feed in which the keys of [`quiet_range`] lie among busy ones, and change only at its end.
    fn quiet() -> Feed {
        let busy = (0..800).map(|number| vec![format!("key/{}/busy", number * 7 % WATCHES)]);
        Feed::of(busy.chain([(0..WATCHES).map(|it| format!("key/{it}/quiet")).collect()]))
    }

    /// Resumes `watches`, spread over `connections`, and `pause` steps apart. Checks their events,
    /// and returns the number of disk reads.
    fn resume(
        &mut self,
        watches: &[(KeyRange, u64)],
        policy: WatchPolicy,
        connections: usize,
        pause: usize,
    ) -> usize {
        let Feed { cluster, changes, pages } = self;
        let expected = watches.iter().map(|(range, after)| {
            let is_event = |it: &&(u64, String)| it.0 > *after && range.contains(it.1.as_bytes());
            changes.iter().filter(is_event).cloned().collect::<Vec<_>>()
        });
        let (expected, reads) = (expected.collect::<Vec<_>>(), cluster.feed_reads());
        let mut clients: Vec<_> = (0..connections).map(|_| Client::of(cluster, 1)).collect();
        let (mut received, mut started, mut steps) = (vec![Vec::new(); watches.len()], 0, 0);
        cluster.run_until(|_| {
            while let Some((range, after)) =
                watches.get(started).filter(|_| started * pause <= steps)
            {
                let watch = Watch::after(range.clone(), *after);
                clients[started % connections].submit(Op::Watch(watch, policy));
                started += 1;
            }
            steps += 1;
            for (number, client) in clients.iter_mut().enumerate() {
                while let Some(output) = client.dispatcher.poll() {
                    assert!(!matches!(output, Output::WatchFailed { .. }), "{output:?}");
                    let Output::Events { id, page } = output else { continue };
                    *pages += 1;
                    let watch = usize::try_from(id - 1).unwrap() * connections + number;
                    received[watch].extend(page.events().iter().map(|event| {
                        (event.revision, String::from_utf8(event.key.to_vec()).unwrap())
                    }));
                    assert!(expected[watch].starts_with(&received[watch]), "watch {watch}");
                }
            }
            (received == expected).then_some(())
        });
        cluster.feed_reads() - reads
    }
}

/// Returns a key, a prefix or a range.
fn quiet_range(number: usize) -> KeyRange {
    match number % 3 {
        0 => KeyRange::key(format!("key/{number}/quiet")),
        1 => KeyRange::prefix(format!("key/{number}/q")),
        _ => KeyRange::between(format!("key/{number}/c"), format!("key/{number}/z")),
    }
}

/// Regression: each resumed watch read and decoded every run.
#[test]
fn quiet_watches_share_one_scan_of_the_feed() {
    let watches: Vec<_> = (0..WATCHES).map(|it| (quiet_range(it), 1 + it as u64)).collect();
    for policy in POLICIES {
        let one = Feed::quiet().resume(&watches[..1], policy, 1, 0);
        assert!(one >= 90, "{one}");
        for (connections, pause) in [(1, 0), (WATCHES, 0), (WATCHES, 3)] {
            let mut feed = Feed::quiet();
            let all = feed.resume(&watches, policy, connections, pause);
            assert!(all <= 3 * one, "{all} and {one} reads: {policy:?}, {connections}, {pause}");
            assert!(feed.pages <= 5 * one, "{} pages: {connections}, {pause}", feed.pages);
        }
    }
}

#[test]
fn skipping_runs_loses_no_event() {
    // Some revisions are so large that they span several runs.
    let keys = |revision: usize| {
        let count = if revision.is_multiple_of(50) { 100 } else { 1 };
        (0..count).map(|it| format!("key/{}/{it:02}", revision * revision % 37)).collect()
    };
    let range = |number: usize| match number % 3 {
        0 => KeyRange::key(format!("key/{}/{:02}", number % 37, number % 4 * 33)),
        1 => KeyRange::prefix(format!("key/{}/", number % 37)),
        _ => KeyRange::between(format!("key/{}/5", number % 37), format!("key/{}0", number % 37)),
    };
    let watches: Vec<_> = (0..111).map(|it| (range(it), 1 + it as u64 * 13 % 200)).collect();
    for policy in POLICIES {
        let mut feed = Feed::of((0..400).map(keys));
        let reads = [0, 1].map(|pause| feed.resume(&watches, policy, 7, pause));
        assert!(reads[1] < reads[0], "{reads:?}");
    }
}

#[test]
fn progress_does_not_overtake_a_watch_that_skips_runs() {
    let mut feed = Feed::quiet();
    feed.resume(&[(quiet_range(0), 1)], WatchPolicy::Local, 1, 0);
    let (cluster, last) = (&mut feed.cluster, feed.changes.last().unwrap().0);
    let mut client = Client::of(cluster, 1);
    client.submit(Op::Watch(Watch::after(quiet_range(1), 1), WatchPolicy::Local));
    client.submit(Op::Progress(WatchPolicy::Local));
    let mut revisions = Vec::new();
    let progress = loop {
        let output = client.next(cluster);
        if let Output::Progress { revision, .. } = output {
            break revision;
        } else if let Output::Events { page, .. } = output {
            revisions.extend(page.events().iter().map(|event| event.revision));
        }
    };
    assert!(progress >= last);
    assert_eq!(revisions, [last]);
}

#[test]
fn stalled_connection_delays_no_other_watch() {
    let mut feed = Feed::quiet();
    let mut stalled = Client::of(&feed.cluster, 1);
    stalled.submit(Op::Watch(Watch::after(quiet_range(0), 1), WatchPolicy::Native));
    feed.cluster.run_until(|cluster| {
        stalled.dispatcher.poll();
        cluster.step();
        (cluster.feed_reads() > 0).then_some(())
    });
    feed.resume(&[(quiet_range(1), 1)], WatchPolicy::Native, 1, 0);
}
