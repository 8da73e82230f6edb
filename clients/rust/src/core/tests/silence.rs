//! Tests of a write without a session whose node has stopped answering pings.

use super::*;

const GOT: Response = Response::Get { revision: 5, item: None };

/// Regression: the ping timeout closed the connection, so a pause of 1 s gave a write an unknown
/// outcome.
#[test]
fn write_waits_on_a_silent_connection_while_other_calls_move() {
    let mut world = World::with_leader();
    let (write, read) = (world.call(put(), 60_000 * MS), world.call(get(), 60_000 * MS));
    let (written, asked) = (world.take("a:1"), world.take("a:1"));
    world.advance(1_100 * MS);
    let later = world.call(put(), 60_000 * MS);
    let mut moved = world.requests_at("a:1");
    moved.retain(|it| conn_of(it.id) != conn_of(written.id));
    assert_eq!(moved.iter().map(|it| it.request.clone()).collect::<Vec<_>>(), [get(), put()]);

    world.answer_to("a:1", asked.id, &GOT);
    assert!(world.done.is_empty(), "only the latest attempt completes a call");
    world.answer_to("a:1", moved[0].id, &GOT);
    world.answer_to("a:1", moved[1].id, &PUT_DONE);
    assert_eq!((world.result(read), world.result(later)), (Ok(GOT), Ok(PUT_DONE)));
    world.advance(20_000 * MS);
    world.answer_to("a:1", written.id, &PUT_DONE);
    assert_eq!(world.result(write), Ok(PUT_DONE));
    world.advance(20_000 * MS);
    assert_eq!(world.addrs.keys().copied().map(Some).collect::<Vec<_>>(), [conn_of(moved[0].id)]);
}

#[test]
fn silence_does_not_extend_a_deadline_and_the_connection_closes_after_it() {
    let mut world = World::with_leader();
    let write = world.call(put(), 5_000 * MS);
    world.core.adapt_deadline(write);
    world.advance(4_999 * MS);
    assert!(world.done.is_empty());
    world.advance(MS);
    assert_eq!(world.certainty(write), Certainty::Unknown);
    world.advance(2_000 * MS);
    assert!(world.addrs.is_empty());
}
