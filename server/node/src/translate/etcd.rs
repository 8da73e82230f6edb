//! Translates the flags of an etcd member.

mod command_line;
mod flags;
mod input;
mod launch;
mod pod;
mod security;
mod tree;
mod variables;
mod yaml;

use std::collections::BTreeMap;

use support::address::{is_wildcard, parse_endpoint};
use support::units::parse_go_duration;

use self::flags::Flags;
pub use self::input::EtcdInput;
use super::cluster::{Cluster, host};
use super::draft::Draft;
use super::error::{TranslateError, invalid};
use super::output::Translation;
use super::{NoteKind, Options};
use crate::config::{etcd_absence, scheme};

const CLIENT_URL_DEFAULT: &str = "http://localhost:2379";
const PEER_URL_DEFAULT: &str = "http://localhost:2380";

/// A URL of etcd, with the port offset applied.
struct Url {
    address: String,
    has_tls: bool,
}

/// Translates the configuration of one etcd member. The members of a cluster get the same IDs in
/// every translation, because the IDs follow the order of their names.
pub fn from_etcd(input: &EtcdInput, options: &Options) -> Result<Translation, TranslateError> {
    let Flags { values, origins, notes } = input.flags()?;
    let mut draft = Draft::new(values, options);
    for note in notes {
        draft.note(note.kind, &note.setting, note.text);
    }
    let translation = apply_rules(&mut draft).and_then(|()| draft.finish(None));
    translation.map_err(|error| origins.locate(error))
}

fn apply_rules(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    if draft.take("proxy").is_some_and(|mode| mode != "off") {
        return Err(invalid("proxy", "a v2 proxy is not a member; translate only the members"));
    }
    let clients = client_urls(draft)?;
    let peers = take_urls(draft, "listen-peer-urls", PEER_URL_DEFAULT)?;
    let mut cluster = cluster(draft, &peers)?;
    security::apply(draft, &clients, &peers, &mut cluster)?;
    cluster.apply(draft);
    metrics(draft)?;
    limits(draft)?;
    timing(draft)?;
    history(draft)?;
    let directory = draft.take("data-dir").unwrap_or_else(|| "etcd's directory".to_owned());
    let text = format!(
        "the node starts empty and without users, and does not open {directory}; copy the keys and \
         users with `holdfast import etcd` before clients connect"
    );
    draft.note(NoteKind::Action, "data-dir", text);
    report_rest(draft);
    Ok(())
}

/// Parses a list of URLs. Unix sockets are reported and left out.
fn urls(draft: &mut Draft<'_>, name: &str, list: &str) -> Result<Vec<Url>, TranslateError> {
    let mut urls = Vec::new();
    for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        if item.starts_with("unix:") || item.starts_with("unixs:") {
            let text = format!("{item} is left out, because holdfast has no Unix sockets");
            draft.note(NoteKind::Action, name, text);
            continue;
        }
        // Go reads an empty host as all interfaces.
        let endpoint = parse_endpoint(&item.replacen("://:", "://0.0.0.0:", 1))
            .map_err(|allowed| invalid(name, format!("`{item}` is not {allowed}")))?;
        let no_scheme = || invalid(name, format!("`{item}` needs http:// or https://"));
        let has_tls = endpoint.wants_tls.ok_or_else(no_scheme)?;
        urls.push(Url { address: draft.shift(name, &endpoint.address)?, has_tls });
    }
    Ok(urls)
}

/// Takes a list of URLs that needs at least one TCP address.
fn take_urls(draft: &mut Draft<'_>, name: &str, default: &str) -> Result<Vec<Url>, TranslateError> {
    let list = draft.take(name).unwrap_or_else(|| default.to_owned());
    let urls = urls(draft, name, &list)?;
    if urls.is_empty() {
        return Err(invalid(name, "holdfast needs a TCP address; it has no Unix sockets"));
    }
    Ok(urls)
}

/// The address to bind for `url`, which is one of `urls`. A wildcard of Go covers both families, so
/// it replaces every address with its port. Beside an IPv4 address, `[::]` would cover only IPv6.
/// Go binds only the IPv4 address of `localhost`, whereas a node would bind all its addresses.
fn bound_address(url: &Url, urls: &[Url]) -> String {
    let port = &url.address[host(&url.address).len()..];
    let is_covered = urls.iter().any(|it| is_wildcard(&it.address) && it.address.ends_with(port));
    match host(&url.address) {
        _ if is_covered => format!("[::]{port}"),
        "localhost" => format!("127.0.0.1{port}"),
        _ => url.address.clone(),
    }
}

/// The distinct addresses to bind for `urls`, in their order.
fn bound_addresses(urls: &[Url]) -> Vec<String> {
    let mut addresses = Vec::new();
    for url in urls {
        let address = bound_address(url, urls);
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

fn client_urls(draft: &mut Draft<'_>) -> Result<Vec<Url>, TranslateError> {
    let mut listen = take_urls(draft, "listen-client-urls", CLIENT_URL_DEFAULT)?;
    if let Some(list) = draft.take("listen-client-http-urls") {
        listen.extend(urls(draft, "listen-client-http-urls", &list)?);
        let text = "every address of the etcd port serves both gRPC and HTTP";
        draft.note(NoteKind::Changed, "listen-client-http-urls", text);
    }
    let mut items: Vec<String> = Vec::new();
    for url in &listen {
        let address = bound_address(url, &listen);
        let is_mixed = listen
            .iter()
            .any(|it| bound_address(it, &listen) == address && it.has_tls != url.has_tls);
        if is_mixed {
            let text = format!("{address} serves only TLS, because an address has one scheme");
            draft.note(NoteKind::Action, "listen-client-urls", text);
        }
        let item = scheme(Some(url.has_tls || is_mixed)).to_owned() + &address;
        if !items.contains(&item) {
            items.push(item);
        }
    }
    draft.set("etcd-listen", items.join(","));
    let list = draft.take("advertise-client-urls").unwrap_or_default();
    let advertised = urls(draft, "advertise-client-urls", &list)?;
    if !advertised.is_empty() {
        let items = advertised.iter().map(|it| scheme(Some(it.has_tls)).to_owned() + &it.address);
        draft.set("etcd-advertise", items.collect::<Vec<_>>().join(","));
    }
    Ok(listen)
}

fn cluster(draft: &mut Draft<'_>, listen: &[Url]) -> Result<Cluster, TranslateError> {
    const LIST: &str = "initial-cluster";
    let name = draft.take("name").unwrap_or_else(|| "default".to_owned());
    draft.set("etcd-name", &name);
    let own = draft.take("initial-advertise-peer-urls");
    let discovery = ["discovery", "discovery-config", "discovery-srv", "discovery-token"]
        .map(|it| draft.take(it));
    let list = match draft.take(LIST) {
        Some(list) => list,
        None if discovery.iter().any(Option::is_some) => {
            let problem = "holdfast has no discovery; add `-- --initial-cluster NAME=URL,…` with \
                the members that `etcdctl member list` shows";
            return Err(invalid(LIST, problem));
        }
        None => format!("{name}={}", own.as_deref().unwrap_or(PEER_URL_DEFAULT)),
    };
    // A member with several URLs has several items, of which the first is used.
    let mut members: BTreeMap<&str, Url> = BTreeMap::new();
    let mut member = name.as_str();
    for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        let (named, url) = item.split_once('=').unwrap_or((member, item));
        member = named;
        let url = urls(draft, LIST, url)?.pop();
        let url = url.ok_or_else(|| invalid(LIST, format!("{member} has no TCP address")))?;
        if let Some(first) = members.get(member) {
            let text = format!("peers reach {member} only at its first address, {}", first.address);
            draft.note(NoteKind::Changed, LIST, text);
        } else {
            members.insert(member, url);
        }
    }
    let names = members.keys().copied().collect::<Vec<_>>().join(", ");
    let id = (1..).zip(members.keys()).find(|(_, it)| **it == name).map(|(id, _)| id);
    let id = id.ok_or_else(|| {
        invalid("name", format!("`{name}` is not in {LIST}, which lists {names}"))
    })?;
    draft.take("initial-cluster-state");
    let text = format!(
        "the new cluster has the members {names}, and its first start needs all of them. etcd does \
         not update this flag: if `etcdctl member list` differs, translate every member with `-- \
         --initial-cluster NAME=URL,…`"
    );
    draft.note(NoteKind::Action, LIST, text);
    let has_peer_tls = listen.iter().chain(members.values()).any(|url| url.has_tls);
    let peers = (1..).zip(members.into_values().map(|url| url.address)).collect();
    let peer_listen = bound_addresses(listen);
    Ok(Cluster { id, peers, peer_listen, has_peer_tls })
}

fn metrics(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    const NAME: &str = "listen-metrics-urls";
    let list = draft.take(NAME).unwrap_or_default();
    let (secure, plain): (Vec<Url>, Vec<Url>) =
        urls(draft, NAME, &list)?.into_iter().partition(|url| url.has_tls);
    for Url { address, .. } in secure {
        let text = format!(
            "https://{address} is left out, because the metrics port has no TLS; the etcd port \
             serves /metrics and /health with TLS"
        );
        draft.note(NoteKind::Action, NAME, text);
    }
    if !plain.is_empty() {
        draft.set("metrics-listen", bound_addresses(&plain).join(","));
    }
    Ok(())
}

fn limits(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    for (name, flag, most, unit) in [
        ("max-request-bytes", "etcd-request-bytes-max", 8 << 20, "bytes"),
        ("max-txn-ops", "etcd-txn-ops-max", 1 << 20, "operations"),
        ("max-concurrent-streams", "etcd-streams-max", u32::MAX.into(), "streams"),
        ("quota-backend-bytes", "etcd-quota-bytes", u64::MAX, "bytes"),
    ] {
        if let Some(value) = take_count(draft, name)? {
            let value = draft.clamp(name, value, 1..=most, unit);
            draft.set(flag, value);
        }
    }
    if draft.take_switch("strict-reconfig-check")? == Some(false) {
        draft.set("etcd-reconfig-stable-ms", 0);
    }
    if draft.take("log-format").is_some_and(|format| format == "json") {
        draft.set("log-format", "json");
    }
    Ok(())
}

fn timing(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    let heartbeat = take_count(draft, "heartbeat-interval")?;
    let election = take_count(draft, "election-timeout")?;
    // If the operator has tuned one of the two, the other keeps etcd's default.
    if heartbeat.or(election).is_some() {
        let heartbeat = heartbeat.unwrap_or(100);
        if heartbeat < 10 {
            draft.set("tick-ms", heartbeat);
        }
        draft.set("heartbeat-ms", heartbeat);
        draft.set("election-timeout-ms", election.unwrap_or(1_000));
    }
    let progress = "watch-progress-notify-interval";
    if let Some(ms) = take_duration_ms(draft, progress)? {
        let ms = draft.clamp(progress, ms, 100..=86_400_000, "ms");
        draft.set("etcd-watch-progress-interval", format!("{ms}ms"));
    }
    if let Some(ms) = take_duration_ms(draft, "warning-unary-request-duration")? {
        draft.set("slow-request", format!("{ms}ms"));
    }
    Ok(())
}

/// Takes an integer. A value below 1 yields `None`.
fn take_count(draft: &mut Draft<'_>, name: &str) -> Result<Option<u64>, TranslateError> {
    draft.peek(name).map(|value| reject_octal(name, value)).transpose()?;
    draft.take_positive(name)
}

/// Whether etcd reads a leading zero as octal depends on the flag and on its source.
fn reject_octal(name: &str, value: &str) -> Result<(), TranslateError> {
    let digits = value.trim_start_matches('+');
    if digits.starts_with('0') && digits.parse::<u64>().is_ok_and(|number| number > 0) {
        return Err(invalid(
            name,
            format!("`{value}` may be octal; write it without leading zeros"),
        ));
    }
    Ok(())
}

/// Takes a duration of Go, which etcd's YAML file gives in nanoseconds. Zero yields `None`.
fn take_duration_ms(draft: &mut Draft<'_>, name: &str) -> Result<Option<u64>, TranslateError> {
    let experimental = draft.take(&format!("experimental-{name}"));
    let Some(value) = draft.take(name).or(experimental) else { return Ok(None) };
    reject_octal(name, &value)?;
    let ms = match value.parse::<u64>() {
        Ok(nanoseconds) => nanoseconds.div_ceil(1_000_000),
        Err(_) => duration_ms(name, &value)?,
    };
    Ok((ms > 0).then_some(ms))
}

fn duration_ms(name: &str, value: &str) -> Result<u64, TranslateError> {
    let time = parse_go_duration(value);
    let time = time.map_err(|allowed| invalid(name, format!("`{value}` is not {allowed}")))?;
    Ok(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

fn history(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    const NAME: &str = "auto-compaction-retention";
    let is_by_revision = draft.take("auto-compaction-mode").is_some_and(|mode| mode == "revision");
    let Some(value) = draft.take(NAME) else { return Ok(()) };
    reject_octal(NAME, &value)?;
    // In the mode `revision`, etcd counts the nanoseconds of a duration as revisions.
    let number = value.strip_suffix("ns").filter(|_| is_by_revision).unwrap_or(&value);
    match number.parse::<u64>() {
        Ok(0) => {}
        Ok(count) if is_by_revision => draft.set("history", format!("{count}revisions")),
        Ok(hours) => draft.set("history", format!("{hours}h")),
        Err(_) => match duration_ms(NAME, &value)? {
            0 => {}
            ms if is_by_revision => {
                let count = ms.saturating_mul(1_000_000);
                draft.set("history", format!("{count}revisions"));
                let text = format!(
                    "in the mode `revision`, etcd reads {value} as {count} revisions, and so does \
                     the translation; to compact by age, add --set history={value}"
                );
                draft.note(NoteKind::Action, NAME, text);
            }
            _ => draft.set("history", value),
        },
    }
    Ok(())
}

/// Reports the flags that no rule has taken.
fn report_rest(draft: &mut Draft<'_>) {
    for (name, value) in draft.take_all("") {
        match etcd_absence(name.trim_start_matches("experimental-")) {
            Some(_) if ["false", "0", "0s"].contains(&value.as_str()) => {}
            Some(instead) => draft.note(NoteKind::Ignored, &name, instead),
            None => draft.note(NoteKind::Weaker, &name, "unknown flag, which may restrict access"),
        }
    }
}
