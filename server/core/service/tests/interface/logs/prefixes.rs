//! Readers and consumers of all logs under a prefix.

use protocol::{PrefixRead, prefix_log_name};

use super::*;

/// A reader, as a client library keeps it.
struct Reader {
    read: PrefixRead,
    pages: usize,
}

impl Reader {
    fn new(prefix: &'static str, start: LogStart) -> Reader {
        let (prefix, token) = (prefix.into(), Bytes::new());
        let read = PrefixRead { prefix, start, wait: false, skip: false, token, consumer: None };
        Reader { read, pages: 0 }
    }

    fn consumer(cluster: &mut Cluster, prefix: &'static str, position: u64) -> Reader {
        let open = LogAction::OpenAt { name: "view".into(), position };
        let open = LogWrite::new(prefix_log_name(prefix.as_bytes()), [open]);
        let (epoch, position) = written(cluster, open);
        let mut reader = Reader::new(prefix, LogStart::Position(position));
        reader.read.consumer = Some(("view".into(), epoch));
        reader
    }

    /// Returns the position and the log of each message in `result`, and whether more may follow.
    fn accept(&mut self, result: OpResult) -> (Vec<(u64, Bytes)>, bool) {
        let OpResult::Log(LogResponse::PrefixPage(page)) = result else { panic!("{result:?}") };
        let mut found = Vec::new();
        for (log, batch) in page.batches {
            let (start, batches) = (page.start, vec![batch]);
            let positions = messages(&LogPage { id: 0, start, next: 0, more: false, batches });
            found.extend(positions.into_iter().map(|(position, _)| (position, log.clone())));
        }
        (self.read.start, self.read.token) = (LogStart::Position(page.next), page.token);
        (self.read.skip, self.pages) = (false, self.pages + 1);
        (found, page.more)
    }

    fn request(&self) -> Op {
        Op::Log(LogRequest::ReadPrefix(self.read.clone()))
    }

    fn page(&mut self, cluster: &mut Cluster) -> Result<(Vec<(u64, Bytes)>, bool), ErrorCode> {
        call(cluster, self.request()).map(|result| self.accept(result))
    }

    fn rest(&mut self, cluster: &mut Cluster) -> Result<Vec<(u64, Bytes)>, ErrorCode> {
        let mut all = Vec::new();
        loop {
            let (found, more) = self.page(cluster)?;
            all.extend(found);
            if !more {
                return Ok(all);
            }
        }
    }

    fn positions(&mut self, cluster: &mut Cluster) -> Result<Vec<u64>, ErrorCode> {
        Ok(self.rest(cluster)?.into_iter().map(|(position, _)| position).collect())
    }

    /// Checks that the reader reports a loss until it skips, and returns the remaining positions.
    fn after_loss(&mut self, cluster: &mut Cluster) -> Vec<u64> {
        for _ in 0..2 {
            assert_eq!(self.page(cluster), Err(ErrorCode::MessagesMissed));
        }
        self.read.skip = true;
        self.positions(cluster).unwrap()
    }
}

/// Starts a cluster that accepts writes of the full size.
fn with_large_entries() -> Cluster {
    let mut settings = Settings { checkpoint_interval_bytes: 64 << 20, ..Settings::default() };
    settings.engine.slot_bytes = 16 << 20;
    Cluster::with_settings(3, settings)
}

fn written(cluster: &mut Cluster, write: LogWrite) -> (u64, u64) {
    let result = call(cluster, Op::Log(LogRequest::Write(write)));
    let Ok(OpResult::Log(LogResponse::Written { revision, number, .. })) = result else {
        panic!("{result:?}")
    };
    (revision, number)
}

fn batch_of(messages: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new();
    for message in messages {
        builder.push(message);
    }
    builder.finish().unwrap()
}

/// Appends one message to each log, in writes of many logs. Returns their positions and logs.
fn append_to_each(cluster: &mut Cluster, logs: &[Bytes], value: &str) -> Vec<(u64, Bytes)> {
    let mut appended = Vec::new();
    for logs in logs.chunks(500) {
        let action = LogAction::Append { batch: batch_of(&[value]), last: None };
        let operation =
            |log: &Bytes| protocol::LogOperation { log: log.clone(), action: action.clone() };
        let log_operations = logs.iter().map(operation).collect();
        let (_, first) = written(cluster, LogWrite { log_operations, ..LogWrite::new("", []) });
        appended.extend((first..).zip(logs.iter().cloned()));
    }
    appended
}

fn names(prefix: &str, count: usize) -> Vec<Bytes> {
    // The order of the appends differs from that of the names.
    (0..count).map(|index| format!("{prefix}{}", index * 7_919 % count).into()).collect()
}

/// Restores a log with one batch of two messages, the last of which has `position`.
fn restore(
    cluster: &mut Cluster,
    log: &'static str,
    position: u64,
    meanwhile: impl FnOnce(&mut Cluster),
) {
    let (id, _) = written(cluster, LogWrite::new(log, [LogAction::BeginRestore { replace: true }]));
    let batch = LogAction::RestoreBatch { id, position, time_ms: 1, batch: batch_of(&["x", "y"]) };
    written(cluster, LogWrite::new(log, [batch]));
    meanwhile(cluster);
    written(cluster, LogWrite::new(log, [LogAction::FinishRestore { id, deleted: 0, floor: 0 }]));
}

#[test]
fn unpacked_packed_and_merged_batches_are_read_in_commit_order_from_any_position() {
    for (cluster, stored) in &mut stored_forms() {
        let other =
            page_of(call(cluster, reading("other", 0, LogStart::Beginning, false)).unwrap());
        let mut all: Vec<_> = stored.iter().map(|it| (it.0, Bytes::from("log"))).collect();
        all.extend(messages(&other).iter().map(|it| (it.0, Bytes::from("other"))));
        all.sort();
        assert_eq!(Reader::new("", LogStart::Beginning).rest(cluster).unwrap(), all);
        for (index, (position, _)) in all.iter().enumerate() {
            let rest = Reader::new("", LogStart::Position(*position)).rest(cluster).unwrap();
            assert_eq!(rest, all[index..]);
        }
        let own = Reader::new("lo", LogStart::Beginning).rest(cluster).unwrap();
        assert_eq!(own.len(), stored.len());
    }
}

#[test]
fn replay_of_many_logs_includes_the_appends_between_its_pages() {
    let (cluster, logs) = (&mut Cluster::start(3), names("e/", 3_000));
    let mut expected = append_to_each(cluster, &logs, "first");
    append_to_each(cluster, &names("f/", 1_500), "outside");
    expected.extend(append_to_each(cluster, &logs, &"x".repeat(400)));
    let mut reader = Reader::new("e/", LogStart::Beginning);
    let (mut found, more) = reader.page(cluster).unwrap();
    assert!(more);
    expected.extend(append_to_each(cluster, &names("e/", 4_001), "later"));
    found.extend(reader.page(cluster).unwrap().0);
    // A program that has saved only its position continues just as well.
    reader.read.token = Bytes::new();
    found.extend(reader.rest(cluster).unwrap());
    assert_eq!(found, expected);
    assert!(reader.pages < 10, "{}", reader.pages);
    let last = append(cluster, "e/new", &["a"]);
    assert_eq!(reader.positions(cluster), Ok(vec![last]));
}

/// Regression: each page loaded 8 MiB of packed extents, and had only a few messages of each.
#[test]
fn interleaved_packed_extents_fill_their_pages() {
    let (cluster, logs, value) = (&mut with_large_entries(), names("e/", 200), "x".repeat(3_000));
    let mut expected = Vec::new();
    for _ in 0..20 {
        expected.extend(append_to_each(cluster, &logs, &value));
    }
    for logs in logs.chunks(20) {
        expected.extend(append_to_each(cluster, logs, &"x".repeat(32 << 10)));
    }
    (0..5_000).for_each(|_| cluster.step());
    let mut reader = Reader::new("e/", LogStart::Beginning);
    let mut found = reader.page(cluster).unwrap().0;
    expected.extend(append_to_each(cluster, &names("e/", 301), "later"));
    found.extend(reader.rest(cluster).unwrap());
    assert_eq!(found, expected);
    assert!(reader.pages < 28, "{}", reader.pages);
}

#[test]
fn logs_that_exceed_the_memory_of_a_merge_are_read_in_several_passes() {
    let (cluster, prefix) = (&mut Cluster::start(3), "n".repeat(240));
    let mut expected = append_to_each(cluster, &names(&prefix, 27_001), "a");
    expected.extend(append_to_each(cluster, &names(&prefix, 11), "b"));
    assert!(Reader::new("n", LogStart::Beginning).rest(cluster).unwrap() == expected);
}

#[test]
fn reader_reports_each_loss_once_and_then_gets_all_retained_messages() {
    let cluster = &mut Cluster::start(3);
    let old = append(cluster, "e/old", &["trimmed", "kept"]);
    call(cluster, write("e/old", LogAction::Trim { before: old + 1 })).unwrap();
    let mut reader = Reader::new("e/", LogStart::Beginning);
    assert_eq!(reader.positions(cluster), Ok(vec![old + 1]));
    assert_eq!(Reader::new("e/", LogStart::Position(old)).after_loss(cluster), [old + 1]);

    // Discarding what the reader has read, or what is outside its prefix, is no loss.
    append(cluster, "other", &["a"]);
    for log in ["e/old", "other"] {
        call(cluster, write(log, LogAction::Delete)).unwrap();
    }
    assert_eq!(reader.positions(cluster), Ok(vec![]));

    let (kept, lost) = (append(cluster, "e/a", &["a"]), append(cluster, "e/b", &["b", "c"]));
    call(cluster, write("e/b", LogAction::Trim { before: lost + 1 })).unwrap();
    assert_eq!(reader.after_loss(cluster), [kept, lost + 1]);

    for (is_forgotten, is_recreated) in [(false, false), (true, false), (false, true), (true, true)]
    {
        let kept = append(cluster, "e/a", &["a"]);
        append(cluster, "e/gone", &["b"]);
        call(cluster, write("e/gone", LogAction::Delete)).unwrap();
        if is_recreated {
            call(cluster, write("e/gone", LogAction::Retain(LogRetention::default()))).unwrap();
        }
        (0..100 * u32::from(is_forgotten)).for_each(|_| cluster.step_by(100_000));
        assert_eq!(reader.after_loss(cluster), [kept]);
    }
}

#[test]
fn trim_or_delete_during_a_replay_is_reported_before_the_reader_passes_it() {
    for action in [None, Some(LogAction::Delete)] {
        let cluster = &mut Cluster::start(3);
        let mut all = append_to_each(cluster, &names("e/", 5_000), "a");
        let mut reader = Reader::new("e/", LogStart::Beginning);
        let mut found = reader.page(cluster).unwrap().0;
        let (lost, log) = all.remove(4_500);
        let action = action.unwrap_or(LogAction::Trim { before: lost + 1 });
        written(cluster, LogWrite::new(log, [action]));
        while let Ok((page, more)) = reader.page(cluster) {
            assert!(more && page.iter().all(|(position, _)| *position < lost));
            found.extend(page);
        }
        reader.read.skip = true;
        found.extend(reader.rest(cluster).unwrap());
        assert!(found == all);
    }
}

#[test]
fn delete_is_reported_after_its_marker_is_evicted_but_earlier_ones_are_not() {
    let cluster = &mut Cluster::start(3);
    let churn = |cluster: &mut Cluster, prefix| {
        for (_, log) in append_to_each(cluster, &names(prefix, 1_001), "a") {
            written(cluster, LogWrite::new(log, [LogAction::Delete]));
        }
        (0..100).for_each(|_| cluster.step_by(100_000));
    };
    let position = Reader::consumer(cluster, "e/", 0).read.start;
    churn(cluster, "x/");
    // Regression: the deletes of other logs counted as a loss of an idle consumer.
    assert_eq!(Reader::consumer(cluster, "e/", 0).positions(cluster), Ok(vec![]));
    assert_eq!(Reader::new("e/", position).after_loss(cluster), [0_u64; 0]);
    let mut reader = Reader::new("e/", LogStart::Beginning);
    assert_eq!(reader.positions(cluster), Ok(vec![]));
    append(cluster, "x/one", &["a"]);
    call(cluster, write("x/one", LogAction::Delete)).unwrap();
    assert_eq!(reader.positions(cluster), Ok(vec![]));
    append(cluster, "e/gone", &["a"]);
    call(cluster, write("e/gone", LogAction::Delete)).unwrap();
    churn(cluster, "y/");
    assert!(list(cluster, KeyRange::key("e/*"))[0].consumers[0].has_missed);
    assert_eq!(Reader::consumer(cluster, "e/", 0).after_loss(cluster), [0_u64; 0]);
    assert_eq!(reader.after_loss(cluster), [0_u64; 0]);
}

#[test]
fn restore_is_missed_exactly_by_the_readers_that_have_passed_its_messages() {
    let cluster = &mut Cluster::start(3);
    let first = append(cluster, "e/a", &["a"]);
    let mut behind = Reader::new("e/", LogStart::Beginning);
    assert_eq!(behind.positions(cluster), Ok(vec![first]));
    let last = append(cluster, "e/a", &["b", "c", "d"]) + 2;
    let mut ahead = Reader::new("e/", LogStart::End);
    restore(cluster, "e/copy", last, |cluster| assert_eq!(ahead.positions(cluster), Ok(vec![])));

    assert_eq!(behind.positions(cluster), Ok(vec![last - 2, last - 1, last - 1, last, last]));
    assert_eq!(behind.positions(cluster), Ok(vec![]));
    assert_eq!(ahead.after_loss(cluster), [0_u64; 0]);
    assert_eq!(Reader::new("e/", LogStart::Position(last + 1)).after_loss(cluster), [0_u64; 0]);
    let later = append(cluster, "e/a", &["e"]);
    assert_eq!(ahead.positions(cluster), Ok(vec![later]));
    assert_eq!(Reader::new("e/", LogStart::Position(later + 1)).positions(cluster), Ok(vec![]));
}

#[test]
fn page_never_ends_between_equal_positions() {
    let (cluster, value) = (&mut with_large_entries(), "x".repeat(400 << 10));
    let first = append(cluster, "e/a", &[&value]);
    let position = append(cluster, "e/a", &[&value]);
    let (id, _) =
        written(cluster, LogWrite::new("e/b", [LogAction::BeginRestore { replace: true }]));
    let batch = LogAction::RestoreBatch { id, position, time_ms: 1, batch: batch_of(&[&value]) };
    written(
        cluster,
        LogWrite::new("e/b", [batch, LogAction::FinishRestore { id, deleted: 0, floor: 0 }]),
    );
    let mut reader = Reader::new("e/", LogStart::Beginning);
    let mut found = reader.page(cluster).unwrap().0;
    reader.read.token = Bytes::new();
    reader.read.skip = true;
    found.extend(reader.rest(cluster).unwrap());
    assert_eq!(found.iter().map(|it| it.0).collect::<Vec<_>>(), [first, position, position]);
}

#[test]
fn waiting_read_ends_with_an_append_under_its_prefix_and_not_with_another() {
    let cluster = &mut Cluster::start(3);
    let mut reader = Reader::new("e/", LogStart::Beginning);
    reader.read.wait = true;
    // The first append creates the log, whereas the second changes no key.
    for _ in 0..2 {
        let mut client = Client::of(cluster, cluster.follower());
        client.submit(reader.request());
        for _ in 0..50 {
            append(cluster, "other", &["a"]);
            assert!(client.dispatcher.poll().is_none());
        }
        let position = append(cluster, "e/a", &["a"]);
        let output = (0..200).find_map(|_| {
            cluster.step();
            client.dispatcher.poll()
        });
        let (found, _) = reader.accept(result_of(output.expect("the read ends")).unwrap());
        assert_eq!(found, [(position, Bytes::from("e/a"))]);
    }
}

/// Regression: the markers that were evicted during a wait counted as a loss.
#[test]
fn waiting_reader_ignores_the_deletes_of_other_logs() {
    let cluster = &mut Cluster::start(3);
    let mut reader = Reader::new("e/", LogStart::Beginning);
    reader.read.wait = true;
    let mut client = Client::of(cluster, cluster.follower());
    client.submit(reader.request());
    for _ in 0..100 {
        cluster.step();
        assert!(client.dispatcher.poll().is_none());
    }
    for (_, log) in append_to_each(cluster, &names("x/", 1_100), "a") {
        written(cluster, LogWrite::new(log, [LogAction::Delete]));
        assert!(client.dispatcher.poll().is_none());
    }
    let position = append(cluster, "e/a", &["a"]);
    let (found, _) = reader.accept(result_of(client.next(cluster)).unwrap());
    assert_eq!(found, [(position, Bytes::from("e/a"))]);
}

/// Regression: without a later message, the consumer's position stayed before the skipped loss.
#[test]
fn consumer_passes_a_skipped_loss_at_the_end_of_its_prefix() {
    for is_deleted in [false, true] {
        let cluster = &mut Cluster::start(3);
        let mut reader = Reader::consumer(cluster, "e/", 0);
        let lost = append(cluster, "e/a", &["a"]);
        let trim = LogAction::Trim { before: lost + 1 };
        call(cluster, write("e/a", if is_deleted { LogAction::Delete } else { trim })).unwrap();
        assert_eq!(reader.after_loss(cluster), [0_u64; 0]);
        assert_eq!(reader.read.start, LogStart::Position(lost + 1));
    }
}

#[test]
fn permission_of_a_consumer_is_no_name_of_a_log() {
    let refused = call(&mut Cluster::start(3), appending("e/*/consumers/view", &["forged"]));
    assert_eq!(refused.err(), Some(ErrorCode::BadRequest));
}

#[test]
fn consumer_of_a_prefix_has_a_lag_a_start_and_an_epoch() {
    let cluster = &mut Cluster::start(3);
    let old = append(cluster, "e/a", &["trimmed", "a"]);
    call(cluster, write("e/a", LogAction::Trim { before: old + 1 })).unwrap();
    let second = append(cluster, "e/b", &["b", "c"]);
    append(cluster, "other", &["d"]);
    let mut fenced = Reader::consumer(cluster, "e/", 0);
    let mut reader = Reader::consumer(cluster, "e/", u64::MAX);
    assert_eq!(fenced.page(cluster), Err(ErrorCode::Fenced));
    assert_eq!(reader.positions(cluster), Ok(vec![old + 1, second, second + 1]));
    (0..30).for_each(|_| cluster.step_by(100_000));
    let status = |cluster: &mut Cluster| list(cluster, KeyRange::key("e/*"))[0].consumers.remove(0);
    let before = status(cluster);
    assert!((before.lag, before.has_missed) == (3, false) && before.lag_ms >= 2_000, "{before:?}");

    call(cluster, write("e/b", LogAction::Trim { before: second + 1 })).unwrap();
    assert!(status(cluster).has_missed);
    assert_eq!(Reader::consumer(cluster, "e/", 0).after_loss(cluster), [old + 1, second + 1]);
    for (position, expected) in [(0, vec![old + 1, second + 1]), (u64::MAX, vec![])] {
        call(cluster, write("e/*", LogAction::Move { name: "view".into(), position })).unwrap();
        assert_eq!(status(cluster).lag, expected.len() as u64);
        assert_eq!(Reader::consumer(cluster, "e/", 0).positions(cluster), Ok(expected));
    }
}

#[test]
fn bad_start_token_or_level_is_refused() {
    let cluster = &mut Cluster::start(3);
    let mut forged = Reader::new("e/", LogStart::Beginning);
    forged.read.token = "token".into();
    assert_eq!(forged.page(cluster), Err(ErrorCode::BadRequest));
    assert_eq!(Reader::new("e/", LogStart::Last(1)).page(cluster), Err(ErrorCode::BadRequest));
    let future = Reader::new("e/", LogStart::Position(1 << 40)).page(cluster);
    assert_eq!(future, Err(ErrorCode::FutureRevision));

    let mut settings = Settings::default();
    settings.tuning.level_max = LEVEL_MIN;
    let refused =
        Reader::new("", LogStart::Beginning).page(&mut Cluster::with_settings(3, settings));
    assert_eq!(refused, Err(ErrorCode::UpgradePending));
}
