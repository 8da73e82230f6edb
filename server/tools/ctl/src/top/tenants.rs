//! The heaviest clients of each node, and the fullest quotas. Only an administrator sees them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use client::{BulkClient, ClientLoad, ErrorCode, QuotaStatus};
use protocol::{HEAVIEST_CLIENTS_MAX, Role};
use serde_json::Value;
use support::json::{client_json, quota_json};
use support::units::format_bytes;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::connect::Target;
use crate::quota;
use crate::status::Node;
use crate::table::{Table, cell};

const COLUMNS: [&str; 7] = ["NODE", "API", "CLIENT", "USER", "REQUESTS/S", "BYTES/S", "MEMORY"];
/// The number of clients that the table shows for each of requests, bytes and memory.
const CLIENTS_SHOWN: usize = 3;
const QUOTAS_SHOWN: usize = 5;

/// Samples the clients of all nodes, and the quotas of the leader.
#[derive(Default)]
pub(super) struct Tenants {
    /// The state of each node that has responded to the last sample, by address.
    nodes: BTreeMap<String, NodeTenants>,
    /// Whether a node has denied access. Asking again would only fill its audit log.
    is_denied: bool,
}

struct NodeTenants {
    client: BulkClient,
    id: Option<u64>,
    sampled_at: Option<Instant>,
    clients: Vec<ClientRates>,
    /// `None` unless the node leads.
    quotas: Option<Vec<QuotaStatus>>,
}

/// A client with its requests and bytes per second. The rates are `None` if they are unknown,
/// because the previous sample may have omitted the client.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ClientRates {
    load: ClientLoad,
    requests: Option<u64>,
    bytes: Option<u64>,
}

impl Tenants {
    /// Samples the reachable `nodes` concurrently, and waits at most `limit` for each response.
    pub(super) async fn sample(&mut self, target: &Target, nodes: &[Node], limit: Duration) {
        let (mut former, mut samples) = (std::mem::take(&mut self.nodes), JoinSet::new());
        for node in nodes.iter().filter(|_| !self.is_denied) {
            let Ok(status) = &node.status else { continue };
            let (address, leads) = (node.address.clone(), status.role == Role::Leader);
            let mut tenants = former.remove(&address).unwrap_or_else(|| NodeTenants {
                client: target.bulk_client_at(&address, limit),
                id: node.id,
                sampled_at: None,
                clients: Vec::new(),
                quotas: None,
            });
            samples.spawn(async move {
                let result = tenants.sample(leads, limit).await;
                (address, tenants, result)
            });
        }
        for (address, tenants, result) in samples.join_all().await {
            match result {
                Ok(()) => drop(self.nodes.insert(address, tenants)),
                Err(error) => self.is_denied |= error.code() == ErrorCode::PermissionDenied,
            }
        }
    }

    /// Renders the heaviest clients of the cluster, and its fullest quotas.
    pub(super) fn text(&self) -> String {
        if self.is_denied {
            return "\nclients and quotas are shown only to an administrator\n".to_owned();
        }
        let clients =
            self.nodes.values().flat_map(|node| node.clients.iter().map(|it| (node.id, it)));
        let quotas = self.nodes.values().find_map(|node| node.quotas.as_ref());
        let mut quotas: Vec<&QuotaStatus> = quotas.into_iter().flatten().collect();
        quotas.sort_by_key(|status| Reverse(status.percent_used()));
        let tables = [
            Table::new(&COLUMNS).lines(heaviest(clients.collect()).into_iter().map(row).collect()),
            quota::table(quotas.into_iter().take(QUOTAS_SHOWN)),
        ];
        tables.iter().filter(|table| !table.is_empty()).flat_map(|table| ["\n", table]).collect()
    }

    /// Adds the fields `clients` and `quotas` to the JSON object of the node at `address`.
    pub(super) fn annotate(&self, address: &str, object: &mut Value) {
        let node = self.nodes.get(address);
        let client = |rates: &ClientRates| {
            let mut object = client_json(&rates.load);
            object["requests_per_second"] = rates.requests.into();
            object["bytes_per_second"] = rates.bytes.into();
            object
        };
        let quotas = node.and_then(|node| node.quotas.as_ref());
        object["clients"] = node.map_or(Value::Null, |it| it.clients.iter().map(client).collect());
        object["quotas"] = quotas.map_or(Value::Null, |it| it.iter().map(quota_json).collect());
    }
}

impl NodeTenants {
    async fn sample(&mut self, is_leader: bool, limit: Duration) -> Result<(), client::Error> {
        let (loads, now) = (self.client.clients(HEAVIEST_CLIENTS_MAX).await?, Instant::now());
        let elapsed = self.sampled_at.replace(now).map(|before| now - before);
        self.clients = rates(&self.clients, loads, elapsed);
        self.quotas = None;
        if is_leader {
            self.quotas = timeout(limit, self.client.quotas()).await.ok().and_then(Result::ok);
        }
        Ok(())
    }
}

/// Computes the rates of `loads`, given the sample that was taken `elapsed` earlier.
fn rates(
    before: &[ClientRates],
    loads: Vec<ClientLoad>,
    elapsed: Option<Duration>,
) -> Vec<ClientRates> {
    // A client that a complete list lacks has connected since.
    let (new, was_complete) = (ClientLoad::default(), before.len() < HEAVIEST_CLIENTS_MAX as usize);
    let of_client = |load: ClientLoad| {
        let earlier = before.iter().map(|it| &it.load).find(|earlier| earlier.id == load.id);
        let rate = |counter: fn(&ClientLoad) -> u64| {
            let count =
                counter(&load).checked_sub(counter(earlier.or(was_complete.then_some(&new))?))?;
            u64::try_from((u128::from(count) * 1_000_000).checked_div(elapsed?.as_micros())?).ok()
        };
        let (requests, bytes) =
            (rate(|it| it.requests), rate(|it| it.received_bytes + it.sent_bytes));
        ClientRates { load, requests, bytes }
    };
    loads.into_iter().map(of_client).collect()
}

/// A client with the ID of its node.
type Row<'a> = (Option<u64>, &'a ClientRates);

/// Selects the first clients by requests, then those by bytes, then those by memory.
fn heaviest(mut clients: Vec<Row<'_>>) -> Vec<Row<'_>> {
    let measures: [fn(&ClientRates) -> Option<u64>; 3] =
        [|it| it.requests, |it| it.bytes, |it| Some(it.load.memory_bytes)];
    let mut selected = Vec::new();
    for measure in measures {
        clients.sort_by_key(|(_, client)| Reverse(measure(client)));
        for client in clients.iter().take(CLIENTS_SHOWN) {
            if !selected.contains(client) {
                selected.push(*client);
            }
        }
    }
    selected
}

fn row((node, ClientRates { load, requests, bytes }): Row<'_>) -> Vec<String> {
    let text = |text: &str| Some(cell(text.as_bytes())).filter(|text| !text.is_empty());
    let cells = [
        node.map(|id| id.to_string()),
        text(&load.api),
        text(&load.address),
        text(&load.user),
        requests.map(|rate| rate.to_string()),
        bytes.map(format_bytes),
        Some(format_bytes(load.memory_bytes)),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(id: u64, requests: u64, sent_bytes: u64, memory_bytes: u64) -> ClientLoad {
        ClientLoad { id, requests, sent_bytes, memory_bytes, ..ClientLoad::default() }
    }

    #[test]
    fn rate_is_unknown_for_a_client_that_a_truncated_list_lacked() {
        let requests = |before: Vec<ClientLoad>| {
            let now = vec![load(1, 30, 0, 0), load(500, 8, 0, 0)];
            let rates = rates(&rates(&[], before, None), now, Some(Duration::from_secs(2)));
            rates.into_iter().map(|it| it.requests).collect::<Vec<_>>()
        };
        assert_eq!(requests(vec![load(1, 10, 0, 0)]), [Some(10), Some(4)]);
        assert_eq!(requests((1..=100).map(|id| load(id, 10, 0, 0)).collect()), [Some(10), None]);
    }

    #[test]
    fn heaviest_by_each_measure_are_shown_once() {
        let busy = (1..=5).map(|id| load(id, 100 + id, 100 + id, 100 + id));
        let loads = busy.chain([load(6, 0, 9_000, 0), load(7, 0, 0, 9_000)]).collect();
        let rates = rates(&[], loads, Some(Duration::from_secs(1)));
        let shown = heaviest(rates.iter().map(|it| (Some(1), it)).collect());
        assert_eq!(shown.iter().map(|(_, it)| it.load.id).collect::<Vec<_>>(), [5, 4, 3, 6, 7]);
    }
}
