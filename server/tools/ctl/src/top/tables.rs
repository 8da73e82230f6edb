//! Renders the output of `top` as tables of at most 80 columns.

use std::fmt::Write;

use protocol::{NodeStatus, Role};
use support::json::role_name;
use support::text::counted;

use super::sample::{Rate, Rates};
use crate::table::Table;

const THROUGHPUT_COLUMNS: [&str; 9] =
    ["NODE", "ROLE", "READS/S", "WRITES/S", "LOCKS/S", "DISK/S", "LAG", "CLIENTS", "MEMORY"];
const LATENCY_COLUMNS: [&str; 5] =
    ["NODE", "READ P50/P99", "WRITE P50/P99", "LOCK P50/P99", "DISK P50/P99"];

/// Renders a cluster summary, a throughput table, a latency table, and the errors of unreachable
/// nodes.
pub(super) fn text(nodes: &[Rates]) -> String {
    let mut text = summary(nodes);
    text += "\n";
    text += &Table::new(&THROUGHPUT_COLUMNS).lines(nodes.iter().map(throughput_row).collect());
    text += "\n";
    text += &Table::new(&LATENCY_COLUMNS).lines(nodes.iter().map(latency_row).collect());
    for Rates { node, .. } in nodes {
        if let Err(failure) = &node.status {
            let id = node.id.map_or_else(String::new, |id| format!("node {id}: "));
            write!(text, "\n{id}{}\n", failure.why).expect("writing to a string cannot fail");
        }
    }
    text
}

fn summary(nodes: &[Rates]) -> String {
    let reported: Vec<&NodeStatus> =
        nodes.iter().filter_map(|it| it.node.status.as_ref().ok()).collect();
    let leader =
        reported.iter().filter(|status| status.role == Role::Leader).max_by_key(|it| it.term);
    let led = leader.map_or("no leader".to_owned(), |it| format!("leader: node {}", it.node));
    // Take the key, session and lock counts from the node that has applied the most entries.
    let Some(status) = reported.iter().max_by_key(|status| status.applied_index) else {
        return led;
    };
    // The count in the status includes the keys that store users and znodes.
    let counts = nodes.iter().filter_map(|Rates { node, .. }| {
        Some((node.status.as_ref().ok()?.applied_index, *node.figures.get("application_keys")?))
    });
    let keys = counts.max().map_or(status.keys, |(_, keys)| keys);
    format!(
        "{} of {} reachable, {led}; {}, {}, {}\n",
        reported.len(),
        counted(nodes.len(), "node"),
        counted(keys, "key"),
        counted(status.sessions, "session"),
        counted(status.locks, "lock"),
    )
}

fn dash() -> String {
    "-".to_owned()
}

fn id(rates: &Rates) -> String {
    rates.node.id.map_or_else(dash, |id| id.to_string())
}

fn throughput_row(rates: &Rates) -> Vec<String> {
    let Rates { node, reads, writes, locks, disk } = rates;
    let lag = node.lag().map_or_else(dash, |(entries, _)| entries.to_string());
    let status = match &node.status {
        Ok(status) => status,
        Err(failure) => {
            let [reads, writes, locks, disk, clients, memory] = [(); 6].map(|()| dash());
            let word = failure.word().to_owned();
            return vec![id(rates), word, reads, writes, locks, disk, lag, clients, memory];
        }
    };
    let memory = node.figures.get("memory_bytes");
    let rate = |rate: &Rate| format!("{:.0}", rate.per_second);
    vec![
        id(rates),
        role_name(status.role).to_owned(),
        rate(reads),
        rate(writes),
        rate(locks),
        rate(disk),
        lag,
        status.connections.to_string(),
        memory.map_or_else(dash, |bytes| format!("{} MiB", bytes >> 20)),
    ]
}

fn latency_row(rates: &Rates) -> Vec<String> {
    let cell = |rate: &Rate| match (rate.p50_us, rate.p99_us) {
        (None, None) => dash(),
        (p50, p99) => format!("{}/{}", time(p50), time(p99)),
    };
    vec![id(rates), cell(&rates.reads), cell(&rates.writes), cell(&rates.locks), cell(&rates.disk)]
}

/// Formats a latency compactly. More digits would be meaningless, because only the histogram bucket
/// is known.
fn time(us: Option<u64>) -> String {
    match us {
        None => ">8s".to_owned(),
        Some(us @ ..1_000) => format!("{us}us"),
        Some(us @ ..10_000) => format!("{}.{}ms", us / 1_000, us / 100 % 10),
        Some(us @ ..1_000_000) => format!("{}ms", us / 1_000),
        Some(us) => format!("{}.{}s", us / 1_000_000, us / 100_000 % 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tests::nodes;

    #[test]
    fn tables_fit_a_terminal_of_80_columns_also_under_load() {
        let rate = Rate { per_second: 123_456.7, p50_us: Some(1_536), p99_us: None };
        let rates = nodes().into_iter().map(|mut node| {
            node.figures.insert("memory_bytes".to_owned(), 23_456 << 20);
            Rates { node, reads: rate, writes: rate, locks: rate, disk: rate }
        });
        let text = text(&rates.collect::<Vec<Rates>>());
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
        let expected = "\
2 of 3 nodes reachable, leader: node 1; 5 keys, 1 session, 0 locks

NODE  ROLE         READS/S  WRITES/S  LOCKS/S  DISK/S  LAG  CLIENTS  MEMORY
1     leader       123457   123457    123457   123457  -    2        23456 MiB
2     follower     123457   123457    123457   123457  3    2        23456 MiB
3     unreachable  -        -         -        -       9    -        -

NODE  READ P50/P99  WRITE P50/P99  LOCK P50/P99  DISK P50/P99
1     1.5ms/>8s     1.5ms/>8s      1.5ms/>8s     1.5ms/>8s
2     1.5ms/>8s     1.5ms/>8s      1.5ms/>8s     1.5ms/>8s
3     1.5ms/>8s     1.5ms/>8s      1.5ms/>8s     1.5ms/>8s

node 3: c:1 refused
";
        assert_eq!(text, expected);
    }

    #[test]
    fn key_count_comes_from_a_node_that_excludes_internal_records() {
        let rate = Rate { per_second: 0.0, p50_us: None, p99_us: None };
        let mut nodes = nodes();
        nodes[0].figures.insert("application_keys".to_owned(), 1);
        let rates = |node| Rates { node, reads: rate, writes: rate, locks: rate, disk: rate };
        let summary = summary(&nodes.into_iter().map(rates).collect::<Vec<_>>());
        assert!(summary.contains("; 1 key, "), "{summary}");
    }

    #[test]
    fn latencies_are_formatted_compactly() {
        let times = [Some(48), Some(1_536), Some(24_576), Some(8_388_608), None].map(time);
        assert_eq!(times, ["48us", "1.5ms", "24ms", "8.3s", ">8s"]);
    }
}
