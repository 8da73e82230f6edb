//! Most tests drive the nodes on one thread, so that they can stop them between any two turns.

use std::fs;
use std::io::BufReader;
use std::process::{Command, Stdio};
use std::sync::mpsc::TryRecvError;

use kit::wait::Deadline;

use super::*;

struct Cluster {
    network: Network,
    nodes: Vec<Node>,
    _deadline: Deadline,
}

impl Cluster {
    fn start(dir: &Path, stopped: Option<NodeId>) -> Cluster {
        let (network, nodes) = open(dir, stopped).unwrap();
        Cluster { network, nodes, _deadline: Deadline::start() }
    }

    fn node(&self, id: NodeId) -> &Node {
        self.nodes.iter().find(|node| node.raft.id() == id).unwrap()
    }

    fn turn(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.turn().unwrap());
    }

    fn run_until_all(&mut self, condition: impl Fn(&Node) -> bool) {
        while !self.nodes.iter().all(&condition) {
            self.turn();
        }
    }

    fn leader(&mut self) -> NodeId {
        loop {
            if let Some(node) = self.nodes.iter().find(|node| node.raft.is_leader_ready()) {
                return node.raft.id();
            }
            self.turn();
        }
    }

    fn call(&mut self, request: &Request) -> Vec<u8> {
        loop {
            let (leader, (reply, response)) = (self.leader(), channel());
            self.network[&leader].send(Input::Request(request.clone(), reply)).unwrap();
            loop {
                self.turn();
                match response.try_recv() {
                    Ok(answer) => return answer,
                    Err(TryRecvError::Disconnected) => break,
                    Err(TryRecvError::Empty) => {}
                }
            }
        }
    }

    /// Commits `count` lines, and returns their text.
    fn append(&mut self, count: u64) -> Vec<u8> {
        let lines: Vec<String> = (0..count).map(|line| format!("{line}\n")).collect();
        for line in &lines {
            self.call(&Request::Append(line.clone().into()));
        }
        lines.concat().into()
    }

    fn change_membership(&mut self, voters: &str) -> Membership {
        let target = parse_voters(voters).unwrap();
        self.call(&Request::ChangeMembership(target.clone()));
        self.run_until_all(|node| *node.raft.membership() == target);
        target
    }

    /// Stops the followers, and leaves a membership change and `count` lines in the leader's log.
    fn diverge(mut self, count: u64) -> NodeId {
        let leader = self.leader();
        self.nodes.retain(|node| node.raft.id() == leader);
        let raft = &mut self.nodes[0].raft;
        raft.propose_membership(parse_voters(&leader.to_string()).unwrap()).unwrap();
        for _ in 0..count {
            raft.propose("lost\n".into()).unwrap();
        }
        self.run_until_all(|node| node.raft.durable_index() == node.raft.last_index());
        leader
    }
}

#[test]
fn committed_lines_survive_a_kill() {
    const DIR_VARIABLE: &str = "REPLICATED_LOG_DIR";
    let _deadline = Deadline::start();
    if let Some(dir) = env::var_os(DIR_VARIABLE) {
        return run(Path::new(&dir), None, io::stdin().lock(), io::stdout()).unwrap();
    }
    let dir = kit::scratch::dir();
    let mut committed: Vec<String> = Vec::new();
    for (round, voters) in ["2 3", "1", "1 2 3"].into_iter().enumerate() {
        let mut child = Command::new(env::current_exe().unwrap())
            .args(["--exact", "tests::committed_lines_survive_a_kill", "--format=terse"])
            .env(DIR_VARIABLE, dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input: Vec<String> = (0..200).map(|line| format!("{round}-{line:03}\n")).collect();
        input.insert(30, format!("/voters {voters}\n"));
        child.stdin.as_mut().unwrap().write_all(input.concat().as_bytes()).unwrap();
        let (earlier, mut found) = (committed.len(), Vec::new());
        for line in BufReader::new(child.stdout.take().unwrap()).lines() {
            match line.unwrap().split_once(' ') {
                Some(("found", line)) => found.push(line.to_owned()),
                Some(("committed", line)) if !line.starts_with('/') => committed.push(line.into()),
                _ => {}
            }
            if committed.len() == earlier + 60 {
                child.kill().unwrap();
            }
        }
        child.wait().unwrap();
        assert!(committed.len() >= earlier + 60, "the program has stopped early");
        // The lines are in order and unique. One that was in flight at a kill may be present.
        assert!(found.is_sorted_by(|a, b| a < b), "{found:?}");
        assert!(committed[..earlier].iter().all(|line| found.contains(line)), "{found:?}");
    }
}

#[test]
fn changed_membership_is_recovered_from_the_log_and_from_a_checkpoint() {
    for count in [1, CHECKPOINT_ENTRIES + 5] {
        let dir = kit::scratch::dir();
        let mut cluster = Cluster::start(dir.path(), None);
        let membership = cluster.change_membership("2");
        let text = cluster.append(count);
        cluster
            .run_until_all(|it| it.text == text && it.raft.durable_index() == it.raft.last_index());
        drop(cluster);

        let mut cluster = Cluster::start(dir.path(), None);
        for Node { raft, .. } in &cluster.nodes {
            assert_eq!(*raft.membership(), membership);
            assert_eq!(raft.membership_index() > raft.log_start().index, count == 1);
        }
        // Under the initial membership, this node would have no quorum.
        cluster.nodes.retain(|node| node.raft.id() == NodeId(2));
        assert_eq!(cluster.call(&Request::Read), text);
    }
}

#[test]
fn conflicting_suffix_is_replaced_by_entries_and_by_a_snapshot() {
    for count in [2, CHECKPOINT_ENTRIES + 5] {
        let dir = kit::scratch::dir();
        let stale = Cluster::start(dir.path(), None).diverge(4 * CHECKPOINT_ENTRIES);
        let text = Cluster::start(dir.path(), Some(stale)).append(count);

        let mut cluster = Cluster::start(dir.path(), None);
        assert!(cluster.node(stale).raft.membership().is_joint());
        cluster.run_until_all(|node| node.text == text);
        drop(cluster);

        let mut cluster = Cluster::start(dir.path(), None);
        let raft = &cluster.node(stale).raft;
        assert_eq!(*raft.membership(), Membership::of_voters(NODES));
        assert!(raft.last_index().0 < 4 * CHECKPOINT_ENTRIES);
        cluster.run_until_all(|node| node.text == text);
    }
}

#[test]
fn follower_behind_the_log_gets_state_and_membership_from_a_snapshot() {
    let dir = kit::scratch::dir();
    let mut cluster = Cluster::start(dir.path(), Some(NodeId(3)));
    let membership = cluster.change_membership("1 2");
    let text = cluster.append(CHECKPOINT_ENTRIES + 5);
    drop(cluster);

    let mut cluster = Cluster::start(dir.path(), None);
    cluster.run_until_all(|node| node.text == text);
    // A checkpoint of the follower's own would have left the start of its log unchanged.
    let snapshot = cluster.node(NodeId(3)).raft.log_start();
    assert!(snapshot.index.0 > CHECKPOINT_ENTRIES);
    drop(cluster);

    let mut cluster = Cluster::start(dir.path(), None);
    let raft = &cluster.node(NodeId(3)).raft;
    assert_eq!((raft.log_start(), raft.membership()), (snapshot, &membership));
    cluster.run_until_all(|node| node.text == text);
}

#[test]
fn install_keeps_the_vote_and_only_a_matching_log() {
    for (term, index, last_index) in [(2, 3, 5), (3, 3, 3), (2, 9, 9)] {
        let (dir, membership) = (kit::scratch::dir(), Membership::of_voters(NODES));
        let mut options = Options::default();
        options.slot_bytes = 1 << 20;
        let wal = || Wal::open_with(dir.path(), &options).unwrap();
        let recover = || Storage::recover(wal()).unwrap();
        Storage::bootstrap(&[wal()], membership.clone()).unwrap();
        let (mut storage, ..) = recover();
        let hard_state = Some(HardState { term: Term(3), vote: Some(NodeId(2)) });
        let batches = vec![Batch::new(Term(2), LogIndex(2), Kind::Normal, &vec!["a".into(); 4])];
        storage.write(&raft::Write { hard_state, batches, ..raft::Write::default() }).unwrap();
        let last = LogId { term: Term(term), index: LogIndex(index) };
        let meta = SnapshotMeta { last, membership };
        storage.install(&meta, b"state").unwrap();
        drop(storage);

        let (_, stored, state) = recover();
        assert_eq!((stored.snapshot, &state[..]), (meta, &b"state"[..]));
        assert_eq!((Some(stored.hard_state), stored.last_index.0), (hard_state, last_index));
    }
}

#[test]
fn node_that_has_lost_its_directory_does_not_start() {
    let dir = kit::scratch::dir();
    let text = Cluster::start(dir.path(), None).append(1);
    fs::remove_dir_all(dir.path().join("node3")).unwrap();
    let error = open(dir.path(), None).err().unwrap().to_string();
    assert!(error.starts_with("node 3: the directory has lost its data"), "{error}");
    assert_eq!(Cluster::start(dir.path(), Some(NodeId(3))).call(&Request::Read), text);
}

#[test]
fn voters_must_be_distinct_nodes() {
    for list in ["", "4", "1 1", "1 x"] {
        parse_voters(list).unwrap_err();
    }
}
