//! An agent whose cluster works, but cannot read an old change.

use protocol::ErrorCode;

use super::{Agent, Site, for_seeds};

/// The steps of 30 s.
const STEPS: usize = 600;

/// Archives the first revisions, makes the `offset`-th after them unreadable, and starts an agent.
/// At offset 0, the agent cannot compare the archive with the cluster.
fn start_before(site: &Site, offset: u64, code: ErrorCode) -> Agent {
    let mut agent = site.settled();
    site.write(3);
    site.settle(&mut agent);
    let revision = site.world().revision() + offset;
    site.write(60);
    site.world().unreadable = Some((revision, code));
    site.start()
}

fn losses(agent: &Agent) -> (usize, u64) {
    let state = agent.shared.state.lock();
    (state.gaps(), state.counters.history_losses)
}

/// Regression: the agent retried forever, and took no base.
#[test]
fn change_that_no_member_can_read_leads_to_a_base_and_a_gap() {
    for_seeds(|site| {
        let mut agent = start_before(&site, 2, ErrorCode::Corrupt);
        site.run(&mut agent, STEPS).unwrap();
        site.write(5);
        site.settle(&mut agent);
        assert_eq!((site.check(1), losses(&agent)), (2, (1, 1)));
        assert_eq!(site.catalog().bases().len(), 2);
    });
}

/// Regression: the agent never started.
#[test]
fn unreadable_change_that_the_archive_has_leaves_no_gap() {
    for code in [ErrorCode::Corrupt, ErrorCode::Unavailable] {
        let site = Site::new(1);
        let mut agent = start_before(&site, 0, code);
        site.settle(&mut agent);
        assert_eq!((site.check(1), losses(&agent)), (1, (0, 0)));
    }
}

#[test]
fn change_that_a_member_may_have_leads_to_one_base_and_is_awaited() {
    for_seeds(|site| {
        let mut agent = start_before(&site, 2, ErrorCode::Unavailable);
        site.run(&mut agent, 5 * STEPS).unwrap();
        let bases: Vec<_> = site.catalog().bases().iter().map(|base| base.revision).collect();
        assert_eq!(bases, [5, site.world().revision()]);
        site.world().unreadable = None;
        site.settle(&mut agent);
        assert_eq!((site.check(1), losses(&agent)), (1, (0, 0)));
    });
}

/// Regression: no base was taken before the first read had succeeded.
#[test]
fn scheduled_bases_do_not_wait_for_unreadable_changes() {
    let mut site = Site::new(1);
    site.settings.base_every_ms = 5_000;
    let mut agent = start_before(&site, 1, ErrorCode::Unavailable);
    site.run(&mut agent, STEPS).unwrap();
    for _ in 0..3 {
        site.write(1);
        site.run(&mut agent, STEPS / 3).unwrap();
        assert_eq!(site.catalog().latest().unwrap().revision, site.world().revision());
    }
}

#[test]
fn repaired_change_and_long_outage_cause_neither_a_gap_nor_a_base() {
    for_seeds(|site| {
        let mut agent = start_before(&site, 2, ErrorCode::Corrupt);
        site.run(&mut agent, STEPS / 6).unwrap();
        site.world().failure_percent = 100;
        site.run(&mut agent, 5 * STEPS).unwrap();
        site.world().failure_percent = 0;
        site.run(&mut agent, STEPS / 6).unwrap();
        site.world().unreadable = None;
        site.settle(&mut agent);
        assert_eq!((site.check(1), site.catalog().bases().len()), (1, 1));
    });
}
