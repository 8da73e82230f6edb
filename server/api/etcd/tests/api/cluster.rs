//! The Cluster service.

use std::sync::Arc;
use std::time::Duration;

use etcd::{Options, Status, errors};
use etcd_api::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use protocol::{MemberChange, Request};
use service::Credentials;
use service::cluster::Upkeep;

use crate::client::Client;
use crate::harness::Cluster;

async fn start(nodes: u64) -> Cluster {
    let options = Options { reconfig_stable: Duration::ZERO, ..Options::default() };
    Cluster::with_options(nodes, options).await
}

/// Waits until `joined` members have announced their names, and returns the member list.
async fn list(client: &Client, joined: usize) -> MemberListResponse {
    loop {
        let request = MemberListRequest { linearizable: true };
        let list: MemberListResponse = client.call("Cluster/MemberList", request).await.unwrap();
        if list.members.iter().filter(|member| !member.name.is_empty()).count() == joined {
            return list;
        }
    }
}

async fn add(client: &Client, url: &str, is_learner: bool) -> Result<u64, Status> {
    let request = MemberAddRequest { peer_urls: vec![url.to_owned()], is_learner };
    let added: MemberAddResponse = client.call("Cluster/MemberAdd", request).await?;
    assert!(added.members.contains(added.member.as_ref().unwrap()));
    Ok(added.member.unwrap().id)
}

async fn remove(client: &Client, id: u64) -> Result<Vec<u64>, Status> {
    let removed: MemberRemoveResponse =
        client.call("Cluster/MemberRemove", MemberRemoveRequest { id }).await?;
    Ok(removed.members.iter().map(|member| member.id).collect())
}

async fn promote(client: &Client, id: u64) -> Status {
    let request = MemberPromoteRequest { id };
    client.call::<MemberPromoteResponse>("Cluster/MemberPromote", request).await.unwrap_err()
}

/// Regression: a node that had just become ready listed itself as unstarted.
#[tokio::test]
async fn first_member_list_of_a_new_node_has_its_name() {
    let cluster = Cluster::before_election(1).await;
    let client = cluster.client(1).await;
    // Nothing here yields, so the node cannot announce itself before the call is sent.
    cluster.simulated().run_until(|it| it.service(1).has_history().then_some(()));
    let request = MemberListRequest { linearizable: false };
    let list: MemberListResponse = client.call("Cluster/MemberList", request).await.unwrap();
    assert_eq!(list.members[0].name, "node-1");
}

#[tokio::test]
async fn every_node_lists_every_member_without_creating_a_revision() {
    let cluster = start(3).await;
    let member = |id| Member {
        id,
        name: format!("node-{id}"),
        peer_urls: vec![format!("http://node-{id}:7410")],
        client_urls: vec![format!("http://{}", cluster.address(id))],
        is_learner: false,
    };
    for node in 1..=3 {
        let client = cluster.client(node).await;
        let list = list(&client, 3).await;
        assert_eq!(list.members, [1, 2, 3].map(member));
        assert_eq!(list.header.unwrap().member_id, node);
        let status = client.status().await;
        assert_eq!((status.header.unwrap().revision, status.leader), (1, cluster.leader()));
        assert!(status.db_size > 0, "the JSON gateway would omit the size");
    }
}

#[tokio::test]
async fn added_member_is_unstarted_and_does_not_cost_a_single_node_its_quorum() {
    let cluster = start(1).await;
    let client = cluster.client(1).await;
    assert_eq!(add(&client, "http://new:1", false).await, Ok(2));
    let peer_urls = vec!["http://new:1".to_owned()];
    assert_eq!(list(&client, 1).await.members[1], Member { id: 2, peer_urls, ..Member::default() });
    assert_eq!(add(&client, "http://other:1", false).await, Err(errors::MEMBER_NOT_ENOUGH_STARTED));
    assert_eq!(remove(&client, 2).await, Ok(vec![1]));
    assert_eq!(add(&client, "http://new:1", true).await, Ok(3), "an ID is not reused");
}

#[tokio::test]
async fn invalid_membership_changes_get_etcds_errors() {
    let cluster = start(1).await;
    let client = cluster.client(1).await;
    list(&client, 1).await;
    assert_eq!(add(&client, "new:1", false).await, Err(errors::MEMBER_BAD_URLS));
    assert_eq!(add(&client, "http://node-1:7410", false).await, Err(errors::PEER_URL_EXIST));
    assert_eq!(remove(&client, 9).await, Err(errors::MEMBER_NOT_FOUND));
    assert_eq!(remove(&client, 1).await, Err(errors::MEMBER_NOT_ENOUGH_STARTED));
    assert_eq!(promote(&client, 1).await, errors::MEMBER_NOT_LEARNER);
    let learner = add(&client, "http://new:1", true).await.unwrap();
    assert_eq!(promote(&client, learner).await, errors::LEARNER_NOT_READY);
}

#[tokio::test]
async fn membership_change_needs_stable_connections() {
    let options = Options { reconfig_stable: Duration::from_hours(1), ..Options::default() };
    let cluster = Cluster::with_options(3, options).await;
    let client = cluster.client(1).await;
    assert_eq!(add(&client, "http://new:1", false).await, Err(errors::UNHEALTHY));
    assert_eq!(remove(&client, 2).await, Err(errors::UNHEALTHY));
}

#[tokio::test]
async fn follower_removes_a_member_through_the_leader() {
    let cluster = start(3).await;
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut remaining = vec![leader, follower];
    remaining.sort_unstable();
    let client = cluster.client(follower).await;
    assert_eq!(remove(&client, 6 - leader - follower).await, Ok(remaining));
    assert_eq!(list(&cluster.client(leader).await, 2).await.members.len(), 2);
}

/// Regression: only `MemberRemove` retired an ID, so a native removal left it free for `MemberAdd`.
#[tokio::test]
async fn id_of_a_natively_removed_member_is_not_reused() {
    let cluster = start(3).await;
    list(&cluster.client(cluster.leader()).await, 3).await;
    let connect = async || {
        let leader = cluster.leader();
        let service = Arc::clone(cluster.simulated().service(leader));
        (service.connect(Credentials::default()).await.unwrap(), service)
    };
    if cluster.leader() == 3 {
        connect().await.0.call(Request::Transfer { node: Some(1) }).await.unwrap();
        cluster.advance(Duration::from_secs(1)).await;
    }
    let ((mut native, service), client) = (connect().await, cluster.client(cluster.leader()).await);
    native.call(Request::ChangeMembers(MemberChange::Remove { node: 3 })).await.unwrap();
    cluster.advance(Duration::from_secs(1)).await;
    Upkeep::new(service, None).round().await.unwrap();
    assert_eq!(add(&client, "http://node-4:7410", true).await, Ok(4));
}

#[tokio::test]
async fn updated_peer_url_is_listed_on_every_node() {
    let cluster = start(3).await;
    let peer_urls = vec!["https://moved:1".to_owned()];
    let request = MemberUpdateRequest { id: 2, peer_urls: peer_urls.clone() };
    let client = cluster.client(cluster.follower()).await;
    client.call::<MemberUpdateResponse>("Cluster/MemberUpdate", request).await.unwrap();
    for node in 1..=3 {
        assert_eq!(list(&cluster.client(node).await, 3).await.members[1].peer_urls, peer_urls);
    }
}
