use super::*;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

fn budget() -> Arc<Budget> {
    Arc::new(Budget::new(64 << 20))
}

fn client(budget: &Arc<Budget>, user: Option<&str>, held: Held) -> Reservation {
    let mut client = Reservation::new(budget);
    client.holder().admit(user);
    client.set(held);
    client
}

fn buffers(buffers: usize) -> Held {
    Held { buffers, ..Held::default() }
}

fn watches(watches: usize) -> Held {
    Held { watches, ..Held::default() }
}

/// Adds clients of `bytes` each until one is refused.
fn fill(budget: &Arc<Budget>, user: Option<&str>, bytes: usize) -> Vec<Reservation> {
    let admitted = || {
        let mut client = client(budget, user, Held::default());
        client.has_room(Pool::Requests, bytes).then(|| {
            client.hold(bytes);
            client
        })
    };
    std::iter::from_fn(admitted).collect()
}

fn is_evicted(client: &Reservation) -> bool {
    client.holder().eviction().is_some()
}

#[test]
fn sole_client_uses_all_but_the_reserve_and_is_never_evicted() {
    let budget = budget();
    let mut large = Reservation::new(&budget);
    assert_eq!(large.room(Pool::Requests), 56 * MIB);
    large.hold(56 * MIB);
    for _ in 0..100 {
        assert!(large.is_nearly_full() && large.has_room(Pool::Requests, SMALL_BYTES));
        budget.review();
    }
    assert!(!is_evicted(&large));
    drop(large);
    assert_eq!(budget.held_bytes(), 0);
}

/// Regression test: at the limit, the node refused every client instead of the holder.
#[test]
fn largest_holder_is_refused_and_light_clients_are_not() {
    let budget = budget();
    let large = client(&budget, None, buffers(58 * MIB));
    assert!(!large.has_room(Pool::Requests, 1));
    assert!(Reservation::new(&budget).has_room(Pool::Requests, 2 * MIB));
}

#[test]
fn many_medium_holders_starve_neither_a_small_client_nor_another_user() {
    let budget = budget();
    let _of_one_user = fill(&budget, Some("a"), MIB);
    assert!(client(&budget, Some("b"), Held::default()).has_room(Pool::Requests, 2 * MIB));
    let _anonymous = fill(&budget, None, 100 * KIB);
    assert!(client(&budget, Some("a"), Held::default()).has_room(Pool::Requests, SMALL_BYTES));
}

#[test]
fn anonymous_connections_count_toward_their_host() {
    let budget = budget();
    let from = |host: u8| {
        let address = Some(([127, 0, 0, host], 1).into());
        Reservation::of(budget.holder(Source { address, ..Source::default() }, false))
    };
    let mut flood: Vec<_> = (0..66).map(|_| from(1)).collect();
    for client in &mut flood {
        client.set(Held { in_flight: MIB, ..Held::default() });
    }
    assert!(!from(1).has_room(Pool::Requests, MIB) && from(2).has_room(Pool::Requests, 8 * MIB));
}

#[test]
fn light_parties_alone_never_exceed_the_limit() {
    let budget = budget();
    let parties = fill(&budget, None, MIB);
    assert_eq!((parties.len(), budget.evictions()), (62, 0));
}

#[test]
fn light_parties_take_at_most_a_quarter_more_beside_requests_in_flight() {
    let budget = budget();
    let _writer = client(&budget, Some("a"), Held { in_flight: 56 * MIB, ..Held::default() });
    let _parties = fill(&budget, None, MIB);
    assert_eq!(budget.pool_bytes(Pool::Requests) >> 20, 78);
}

#[test]
fn party_stops_counting_as_heavy_when_its_connections_log_in_or_close() {
    let budget = budget();
    let heavy = || budget.heavy[Pool::Requests as usize].load(Ordering::Relaxed) >> 20;
    let clients = [20, 10].map(|mib| client(&budget, Some("a"), buffers(mib * MIB)));
    assert_eq!(heavy(), 22);
    clients[1].holder().admit(Some("b"));
    assert_eq!(heavy(), 14);
    drop(clients);
    assert_eq!(heavy(), 0);
}

#[test]
fn excess_evicts_the_largest_connection_of_the_largest_user() {
    let budget = budget();
    let mut clients = [("a", 20), ("b", 18), ("b", 19), ("c", 1)]
        .map(|(user, mib)| client(&budget, Some(user), buffers(mib * MIB)));
    clients[3].hold(12 * MIB);
    assert_eq!(clients.each_ref().map(is_evicted), [false, false, true, false]);
    let error = clients[2].holder().eviction().unwrap();
    assert!(error.message.contains("--client-bytes-max"), "{error}");
    clients[3].hold(15 * MIB);
    assert_eq!(budget.evictions(), 1, "the memory of the first victim is about to be freed");
}

/// Regression test: a flood of small connections got another user's single large request evicted.
#[test]
fn small_connections_of_a_large_user_yield_before_a_light_user() {
    let budget = budget();
    let light = client(&budget, Some("light"), buffers(MIB));
    let flood: Vec<_> = (0..400).map(|_| client(&budget, Some("a"), buffers(200 * KIB))).collect();
    assert!(flood.iter().any(is_evicted) && !is_evicted(&light));
}

#[test]
fn requests_that_wait_for_the_replica_cause_no_eviction() {
    let budget = budget();
    let _reader = client(&budget, None, buffers(MIB));
    let _writer = client(&budget, None, Held { in_flight: 80 * MIB, ..Held::default() });
    let quiet = Reservation::new(&budget);
    for _ in 0..10 {
        assert!(quiet.has_room(Pool::Requests, KIB) && !quiet.has_room(Pool::Requests, 9 * MIB));
        budget.review();
    }
    assert_eq!(budget.evictions(), 0);
}

#[test]
fn connection_that_keeps_a_read_buffer_makes_small_requests_in_an_overflowing_pool() {
    let budget = budget();
    let _writer = client(&budget, None, Held { in_flight: 90 * MIB, ..Held::default() });
    let quiet = client(&budget, None, buffers(128 * KIB));
    assert!(quiet.has_room(Pool::Requests, KIB) && quiet.is_nearly_full());
}

#[test]
fn stalled_holder_yields_to_a_refused_client_and_a_moving_one_does_not() {
    let budget = budget();
    let [moving, stalled] = [30, 26].map(|mib| client(&budget, None, buffers(mib * MIB)));
    let waiting = Reservation::new(&budget);
    for _ in 0..5 {
        assert!(!is_evicted(&stalled) && !waiting.has_room(Pool::Requests, 10 * MIB));
        moving.holder().count(Traffic { sent_bytes: 1 << 20, ..Traffic::default() });
        budget.review();
    }
    assert!(is_evicted(&stalled) && !is_evicted(&moving));
}

/// Regression test: idle watches used up the memory that requests need.
#[test]
fn watches_have_their_own_limit_at_which_the_largest_watcher_yields() {
    let budget = Arc::new(Budget::new(16 << 20));
    budget.resize(Pool::Watches, 64 << 20);
    let large = client(&budget, None, watches(62 * MIB));
    assert!(!large.has_room(Pool::Watches, 1) && large.has_room(Pool::Requests, 14 * MIB));
    let mut smaller = Reservation::new(&budget);
    assert_eq!(smaller.room(Pool::Watches), 8 * MIB);
    smaller.set(watches(8 * MIB));
    assert!(is_evicted(&large) && !is_evicted(&smaller));
}

/// Regression test: a client without a login took the whole budget.
#[test]
fn guests_share_a_small_part_until_they_log_in() {
    let budget = budget();
    let guest = || Reservation::of(budget.holder(Source::default(), true));
    let (mut flooder, newcomer) = (guest(), guest());
    flooder.set(watches(flooder.room(Pool::Watches)));
    assert!(!flooder.has_room(Pool::Requests, SMALL_BYTES));
    assert!(budget.held_bytes() < 9 << 20);
    assert!(newcomer.has_room(Pool::Requests, KIB) && !newcomer.has_room(Pool::Requests, MIB));
    newcomer.holder().admit(Some("a"));
    assert!(newcomer.has_room(Pool::Requests, 50 * MIB));
}

#[test]
fn list_has_the_heaviest_client_by_each_recent_measure() {
    let budget = budget();
    let clients = ["earlier", "requests", "bytes", "memory"]
        .map(|user| client(&budget, Some(user), buffers(usize::from(user == "memory") * MIB)));
    let count = |at: usize, requests, sent_bytes| {
        clients[at].holder().count(Traffic { requests, received_bytes: 0, sent_bytes });
    };
    count(0, 1_000, 1_000);
    count(1, 5, 0);
    (0..2).for_each(|_| budget.begin_list_interval());
    count(1, 2, 1);
    count(2, 1, 2);
    let listed = budget.heaviest_clients(1);
    let listed: Vec<_> = listed.iter().map(|it| (it.user.as_deref(), it.requests)).collect();
    assert_eq!(listed, [(Some("memory"), 0), (Some("bytes"), 1), (Some("requests"), 7)]);
}

#[test]
fn requests_blocked_by_their_client_do_not_fill_the_queue() {
    let budget = budget();
    let share = || BudgetShare::new(budget.holder(Source::default(), false));
    let (mut first, second) = (share(), share());
    first.count(1_016, 9);
    assert_eq!((budget.requests(), budget.reads()), (1_016, 9));
    assert!(!second.is_queue_full(1_000_000));
    budget.set_reads_max(10);
    assert!(!second.is_queue_full(0) && second.is_queue_full(1));
    assert!(!first.is_queue_full(9) && first.is_queue_full(10));
    drop(first);
    assert_eq!(budget.requests(), 0);
}

#[test]
fn heavy_party_is_released_whole_after_a_resize() {
    let budget = Arc::new(Budget::new(64 << 20));
    let mut heavy = Reservation::new(&budget);
    heavy.hold(20 << 20);
    budget.resize(Pool::Requests, 128 << 20);
    drop(heavy);
    assert_eq!(budget.heavy[Pool::Requests as usize].load(Ordering::Relaxed), 0);
}

/// Regression: errors blamed a setting, although the node had shrunk the pool for lack of memory.
#[test]
fn eviction_from_a_shrunken_pool_names_the_shortage() {
    let budget = Arc::new(Budget::new(256 << 20).with_watch_bytes_max(32 << 20));
    let large = client(&budget, None, buffers(40 * MIB));
    budget.resize(Pool::Requests, 16 << 20);
    let error = large.holder().eviction().unwrap();
    assert!(error.message.contains("short of memory"), "{error}");
    budget.resize(Pool::Requests, 256 << 20);
    budget.resize(Pool::Watches, 32 << 20);
    let origins = Pool::ALL.map(|pool| budget.pool_origin(pool));
    assert_eq!(origins, ["--client-bytes-max", "--watch-bytes-max"]);
}
