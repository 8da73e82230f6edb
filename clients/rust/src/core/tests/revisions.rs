//! Tests of reads at past revisions: protocol version checks, and paging across a leader change.

use protocol::{Item, KeyRange, RangeItem, Scan};

use super::*;

fn scan() -> Scan {
    Scan { limit: 1, ..Scan::new(KeyRange::all()) }
}

#[test]
fn request_unsupported_by_node_is_not_sent() {
    let mut world = World::new(&["a:1"]);
    world.version = 10;
    let from_leader = world.call(Request::Survey, 5_000 * MS);
    let target = Target::Endpoint("a:1".to_owned());
    let deadline = world.now.plus(5_000 * MS);
    let from_node = Call { target, ..Call::to_leader(Request::Survey, deadline) };
    let from_node = world.submit(from_node);
    let known = world.call(get(), 5_000 * MS);
    world.welcome("a:1", 1, None);
    for ticket in [from_leader, from_node] {
        let error = world.result(ticket).expect_err("the node does not know the request");
        assert_eq!(error.code(), ErrorCode::UnsupportedVersion);
        assert_eq!(error.certainty(), Certainty::NotDone);
        let message = error.to_string();
        assert!(message.contains("version 10") && message.contains("version 11"), "{message}");
    }
    let got = Response::Get { revision: 2, item: None };
    assert_eq!(world.answer("a:1", got.clone()), get(), "only the get was sent");
    assert_eq!(world.result(known), Ok(got));
}

#[test]
fn scan_keeps_revision_across_leader_change() {
    let mut world = World::with_leader();
    let first = world.call(Request::Scan(scan()), 5_000 * MS);
    let item =
        Item { value: Bytes::new(), create_revision: 2, mod_revision: 2, version: 1, session: 0 };
    let items = vec![RangeItem { key: Bytes::from_static(b"k"), item }];
    world.answer("a:1", Response::Range { revision: 7, items, more: true });
    let Ok(Response::Range { revision, items, .. }) = world.result(first) else { panic!("a page") };

    let next = scan().after_page(revision, &items[0].key);
    let second = world.call(Request::Scan(next), 5_000 * MS);
    world.answer("a:1", not_leader(Some((2, "b:1"))));
    world.welcome("b:1", 2, None);
    let last = Response::Range { revision: 7, items: Vec::new(), more: false };
    let Request::Scan(asked) = world.answer("b:1", last.clone()) else { panic!("a scan") };
    assert_eq!((asked.revision, asked.range), (7, KeyRange::from(&b"k\0"[..])));
    assert_eq!(world.result(second), Ok(last));
}

#[test]
fn unanswered_compaction_is_retried_and_unknown() {
    let mut world = World::with_leader();
    let ticket = world.call(Request::Compact { revision: 7 }, 5_000 * MS);
    world.break_link("a:1");
    world.advance(5_000 * MS);
    assert_eq!(world.certainty(ticket), Certainty::Unknown);
}

#[test]
fn counter_condition_is_not_sent_to_a_node_of_version_10() {
    use protocol::{Condition, Operation, Origin, Relation};

    let mut world = World::new(&["a:1"]);
    world.version = 10;
    let then = vec![Operation::Require(Condition::counter("stock", Relation::Greater, 0))];
    let operations = vec![Operation::If { conditions: Vec::new(), then, otherwise: Vec::new() }];
    let ticket = world.call(Request::Transaction { origin: Origin::NONE, operations }, 5_000 * MS);
    world.welcome("a:1", 1, None);
    assert_eq!(world.result(ticket).unwrap_err().code(), ErrorCode::UnsupportedVersion);
}
