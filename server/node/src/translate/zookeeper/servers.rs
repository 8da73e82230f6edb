//! Translates the `server.ID` entries of ZooKeeper's static or dynamic configuration.

use std::collections::BTreeMap;

use support::address::{check_address, is_wildcard, wildcard_of};

use crate::translate::NoteKind;
use crate::translate::cluster::{Cluster, host, node_list};
use crate::translate::draft::Draft;
use crate::translate::error::{TranslateError, invalid};

/// One entry: `HOST:QUORUM_PORT:ELECTION_PORT[:ROLE][;[CLIENT_HOST:]CLIENT_PORT]`.
struct Server {
    peer: String,
    client: Option<String>,
    is_observer: bool,
}

/// Returns the cluster, and the client address in this server's entry. `myid` is called only for an
/// ensemble of several servers.
pub(super) fn cluster(
    draft: &mut Draft<'_>,
    myid: impl FnOnce() -> Result<u64, TranslateError>,
) -> Result<(Cluster, Option<String>), TranslateError> {
    let mut servers = BTreeMap::new();
    for (name, value) in draft.take_all("server.") {
        match name["server.".len()..].parse::<u32>() {
            Ok(id) => drop(servers.insert(u64::from(id), parse(draft, &name, &value)?)),
            Err(_) => draft.note(NoteKind::Ignored, &name, "it names no server"),
        }
    }
    let is_observer = draft.take("peerType").is_some_and(|it| it.eq_ignore_ascii_case("observer"));
    let is_on_all = draft.is_on("quorumListenOnAllIPs")?;
    let id = match servers.keys().collect::<Vec<_>>()[..] {
        [] => {
            let (peers, peer_listen) = (BTreeMap::new(), Vec::new());
            return Ok((Cluster { id: 1, peers, peer_listen, has_peer_tls: false }, None));
        }
        [only] => *only,
        _ => myid()?,
    };
    let own =
        servers.get(&id).ok_or_else(|| invalid("myid", format!("there is no server.{id}")))?;
    let shift = u64::from(servers.contains_key(&0));
    if shift > 0 {
        draft.note(
            NoteKind::Changed,
            "server.0",
            "every ID is raised by 1, because IDs start at 1",
        );
    }
    if own.is_observer || is_observer {
        draft.set("join", true);
        let text = "an observer becomes a learner: add it with `holdfast member add --learner`";
        draft.note(NoteKind::Action, &format!("server.{id}"), text);
    }
    let members = servers.iter().filter(|(other, it)| **other == id || !it.is_observer);
    let peers = members.map(|(id, it)| (id + shift, it.peer.clone())).collect();
    let advertised = |(id, server): (&u64, &Server)| {
        let client = server.client.as_ref()?;
        let port = &client[host(client).len()..];
        let host = host(if is_wildcard(client) { &server.peer } else { client });
        Some((id + shift, format!("{host}{port}")))
    };
    if let Some(clients) = servers.iter().map(advertised).collect() {
        draft.set("zookeeper-servers", node_list(&clients));
    }
    let peer_listen = vec![if is_on_all { wildcard_of(&own.peer) } else { own.peer.clone() }];
    Ok((Cluster { id: id + shift, peers, peer_listen, has_peer_tls: false }, own.client.clone()))
}

fn parse(draft: &mut Draft<'_>, name: &str, value: &str) -> Result<Server, TranslateError> {
    let (addresses, client) = value.split_once(';').unwrap_or((value, ""));
    let first = addresses.split('|').next().unwrap_or_default().trim();
    if addresses.contains('|') {
        draft.note(NoteKind::Changed, name, "peers reach the server only at its first address");
    }
    let host_end = first.find(']').unwrap_or(0);
    let end =
        first[host_end..].match_indices(':').nth(1).map_or(first.len(), |(at, _)| host_end + at);
    let expected =
        || invalid(name, format!("`{value}` is not HOST:PORT:PORT[:ROLE][;[HOST:]PORT]"));
    let peer = check_address(&first[..end]).map_err(|_| expected())?;
    if is_wildcard(&peer) {
        return Err(invalid(
            name,
            format!("replace {peer} with the address that the other servers use"),
        ));
    }
    let client = match client.trim() {
        "" => None,
        port if !port.contains(':') => Some(format!("0.0.0.0:{port}")),
        address => Some(address.to_owned()),
    };
    let client = client.map(|it| draft.shift(name, &check_address(&it).map_err(|_| expected())?));
    let is_observer = addresses.to_ascii_lowercase().contains(":observer");
    Ok(Server { peer: draft.shift(name, &peer)?, client: client.transpose()?, is_observer })
}
