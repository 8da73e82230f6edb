//! The workload and the checker of the `quota` profile.
//!
//! Each process pipelines plain and conditional writes under two nested quotas, whose limits never
//! change. It also sets and removes unreachable limits on all keys and on all znodes, so that the
//! nodes count and track the data of the other workloads. On every node, the checker requires that:
//!
//! - the data never exceeds a limit;
//! - a usage that is complete, and has no unpurged keys, equals the data.
//!
//! Usage is not part of the state hash, which the oracle compares as in every profile.

use std::sync::Arc;

use bytes::Bytes;
use protocol::{
    BulkRequest, Condition, Error, Expect, KeyRange, Lifetime, Operation, Origin, Quota,
    QuotaScope, Request,
};
use service::Service;
use state::{RESERVED_KEYS, State, ValueRef};

use super::context::Context;
use super::random::Random;
use super::service_client::ServiceClient;

/// The prefix of each fixed quota, with its limits on keys and bytes.
const LIMITS: [(&str, u64, u64); 2] = [("quota/", 8, 900), ("quota/a", 4, 500)];
/// The longest pause between two bursts of one process, in microseconds.
const PAUSE_US_MAX: u64 = 400_000;

/// The purpose of a request in flight.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    /// Sets the fixed quota at this position of [`LIMITS`].
    Define(usize),
    Toggle,
    Write,
}

/// Writes under the quotas from one process.
pub struct QuotaClient {
    client: ServiceClient<Purpose>,
    service: Arc<Service>,
    /// The number of fixed quotas that this process has set. It writes only once all exist.
    defined: usize,
}

impl QuotaClient {
    /// Opens a connection to `service`.
    pub fn new(service: &Arc<Service>, random: Random) -> QuotaClient {
        let client = ServiceClient::new(service, random);
        QuotaClient { client, service: Arc::clone(service), defined: 0 }
    }

    /// Counts the replies. If a burst of requests is due, checks the node's state and sends it.
    pub fn run(&mut self, ctx: &mut Context) -> Result<(), String> {
        while let Some((purpose, result)) = self.client.poll_result() {
            let is_rejected = result.as_ref().is_err_and(Error::is_quota_exceeded);
            match purpose {
                Purpose::Write if is_rejected => ctx.counters.count_op("quota-write", "rejected"),
                _ if is_rejected => return Err(format!("a quota rejects {purpose:?}")),
                _ if result.is_err() => {}
                Purpose::Define(position) => self.defined = self.defined.max(position + 1),
                Purpose::Toggle => ctx.counters.count_op("quota", "changed"),
                Purpose::Write => ctx.counters.count_op("quota-write", "applied"),
            }
        }
        if !self.client.take_turn(ctx.now_us(), PAUSE_US_MAX) {
            return Ok(());
        }
        check(&self.service.state().read())?;
        if !ctx.faults_stopped {
            self.send_burst();
        }
        Ok(())
    }

    fn send_burst(&mut self) {
        if let Some(&(prefix, keys, bytes)) = LIMITS.get(self.defined) {
            let scope = QuotaScope::Prefix(prefix.into());
            let quota = Quota { scope, keys_max: Some(keys), bytes_max: Some(bytes) };
            return self.client.send(BulkRequest::SetQuota(quota), Purpose::Define(self.defined));
        }
        if self.client.random.chance(50_000) {
            let scopes = [QuotaScope::Prefix(Bytes::new()), QuotaScope::Znode("/".into())];
            let scope = self.client.random.pick(&scopes).clone();
            let request = if self.client.random.chance(700_000) {
                BulkRequest::SetQuota(Quota { scope, keys_max: Some(1 << 40), bytes_max: None })
            } else {
                BulkRequest::RemoveQuota(scope)
            };
            self.client.send(request, Purpose::Toggle);
        }
        for _ in 0..=self.client.random.below(4) {
            let request = random_write(&mut self.client.random);
            self.client.send(request, Purpose::Write);
        }
    }
}

fn random_write(random: &mut Random) -> Request {
    let key = |random: &mut Random| {
        Bytes::from(format!("quota/{}{}", random.pick(&["a", "b"]), random.below(7)))
    };
    let value = |random: &mut Random| Bytes::from(vec![7; *random.pick(&[0, 30, 100, 200])]);
    let put = |random: &mut Random| Operation::put(key(random), value(random));
    let origin = Origin::NONE;
    let operations = match random.below(26) {
        0 => return Request::DeleteRange { origin, range: KeyRange::prefix("quota/") },
        1..=3 => return Request::Delete { origin, key: key(random) },
        4..=7 => vec![Operation::delete(key(random)), put(random)],
        8..=10 => vec![Operation::If {
            conditions: vec![Condition::exists(key(random))],
            then: vec![put(random), put(random)],
            otherwise: vec![Operation::delete(key(random)), put(random)],
        }],
        11 | 12 => vec![Operation::Require(Condition::absent(key(random))), put(random)],
        13..=15 => {
            let (key, value) = (key(random), Some(value(random)));
            return Request::CompareAndSet { origin, key, expect: Expect::Absent, value };
        }
        16 => vec![Operation::put_for(Lifetime::Millis(1_000), key(random), value(random))],
        _ => return Request::Put { origin, key: key(random), value: value(random) },
    };
    Request::Transaction { origin, operations }
}

fn check(state: &State) -> Result<(), String> {
    for (prefix, keys_max, bytes_max) in LIMITS {
        let (keys, bytes) = measure(state, &QuotaScope::Prefix(prefix.into()));
        if keys > keys_max || bytes > bytes_max {
            return Err(format!(
                "`{prefix}` has {keys} keys and {bytes} bytes, over its quota of {keys_max} and \
                 {bytes_max}"
            ));
        }
    }
    for quota in state.quotas().filter(|quota| !quota.is_counting && state.unpurged() == 0) {
        let (status, scope) = (quota.to_status(), &quota.quota.scope);
        let (used, found) = ((status.keys, status.bytes), measure(state, scope));
        if used != found {
            return Err(format!("{scope} has the usage {used:?}, but holds {found:?}"));
        }
    }
    Ok(())
}

/// Returns the number and the size of the keys with a prefix, or of all znodes.
fn measure(state: &State, scope: &QuotaScope) -> (u64, u64) {
    let range = match scope {
        QuotaScope::Prefix(prefix) => KeyRange::prefix(prefix.clone()),
        QuotaScope::Znode(_) => KeyRange::between(znode::keys::ROOT, znode::keys::NODES_END),
    };
    let items = state.scan(&range.start, Some(range.end.as_deref().unwrap_or(RESERVED_KEYS)));
    let sizes = items.map(|(key, item)| match (scope, item.value) {
        (QuotaScope::Znode(_), ValueRef::Inline(record)) => {
            znode::Record::from_bytes(record).map_or(0, |record| record.data_bytes.into())
        }
        _ => key.bytes().len() as u64 + u64::from(item.value_bytes),
    });
    sizes.fold((0, 0), |(keys, bytes), size| (keys + 1, bytes + size))
}
