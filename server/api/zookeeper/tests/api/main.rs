//! Tests of the ZooKeeper front end on a simulated cluster, without sockets or threads.

#![cfg(test)]

mod acls;
mod bad_input;
mod guarantees;
mod harness;
mod logins;
mod nodes;
mod other_apis;
mod quotas;
mod sessions;
mod slow;
mod watches;
mod words;

use mutant::Mutant;

#[test]
fn deliberate_bugs_are_caught() {
    let moved = "guarantees::old_connection_cannot_write_after_its_session_has_moved";
    Mutant::TicketNotChecked.assert_caught_by(moved);
    let unmatched = "guarantees::event_precedes_the_reply_that_shows_its_change";
    Mutant::ReplyOvertakesEvent.assert_caught_by(unmatched);
}
