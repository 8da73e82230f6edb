//! Kills and restarts the processes of a three-node cluster while clients write to it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::{env, thread};

use kit::wait;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::machine::{History, State, Write};
use crate::network::{Peer, Request};
use crate::node::{self, SNAPSHOT_ENTRIES, Settings};

/// The test program runs a node instead of the test if this variable holds its settings.
const NODE_VARIABLE: &str = "HOLDFAST_OPENRAFT_NODE";
const NODES: usize = 3;
const CLIENTS: u64 = 8;
/// Each round kills one node or all three.
const ROUNDS: u64 = 100;
const SIGKILL: i32 = 9;

#[test]
fn acknowledged_writes_survive_kills() {
    let runtime = Runtime::new().unwrap();
    if let Ok(settings) = env::var(NODE_VARIABLE) {
        return runtime.block_on(node::run(serde_json::from_str(&settings).unwrap()));
    }
    let seed = env::var("SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut cluster = Cluster::new();
    cluster.start_stopped();
    let clients: Vec<_> = (0..CLIENTS)
        .map(|id| runtime.spawn(client(id, cluster.addresses.clone(), Arc::clone(&cluster.load))))
        .collect();

    for _ in 0..ROUNDS {
        cluster.await_writes(rng.u64(2 * CLIENTS..SNAPSHOT_ENTRIES));
        cluster.kill_some(&mut rng);
        cluster.start_stopped();
    }
    cluster.await_writes(2 * CLIENTS);
    cluster.load.is_stopping.store(true, Relaxed);
    cluster.until("the clients stop", |_| clients.iter().all(tokio::task::JoinHandle::is_finished));

    let histories = clients.into_iter().map(|client| runtime.block_on(client).unwrap());
    let acknowledged: BTreeMap<u64, History> = (0..).zip(histories).collect();
    for id in 0..NODES {
        let mut node = Peer::new(&cluster.addresses[id]);
        cluster.until(&format!("node {id} has every acknowledged write"), |_| {
            let state = runtime.block_on(node.call::<State>(Request::State));
            state.is_ok_and(|state| state.histories == acknowledged)
        });
    }

    let writes: u64 = acknowledged.values().map(|history| history.writes).sum();
    let [truncations, purges, resets] = ["truncation", "purge", "reset"].map(|e| cluster.count(e));
    eprintln!(
        "seed {seed}: {} kills, {writes} acknowledged writes, {truncations} truncations, \
         {purges} purges, {resets} resets",
        cluster.kills
    );
    assert!(cluster.kills >= ROUNDS && writes >= 20 * ROUNDS);
    assert!(truncations >= 5 && purges >= 50 && resets >= 5);
}

/// What the clients share with the test.
#[derive(Default)]
struct Load {
    acknowledged: AtomicU64,
    /// The node that has acknowledged the latest write.
    leader: AtomicUsize,
    is_stopping: AtomicBool,
}

/// Writes until the load stops, and returns the acknowledged writes, which are all that it sent.
async fn client(id: u64, addresses: Vec<String>, load: Arc<Load>) -> History {
    let mut nodes: Vec<Peer> = addresses.iter().map(|address| Peer::new(address)).collect();
    let mut rng = fastrand::Rng::with_seed(id);
    let (mut history, mut target) = (History::default(), 0);
    while !load.is_stopping.load(Relaxed) {
        let value = rng.u64(..).to_string().repeat(rng.usize(1..50));
        let write = Write { client: id, sequence: history.writes, value };
        while !nodes[target].call(Request::Write(write.clone())).await.unwrap_or(false) {
            target = (target + 1) % NODES;
            tokio::time::sleep(wait::POLL).await;
        }
        history.add(&write);
        load.leader.store(target, Relaxed);
        load.acknowledged.fetch_add(1, Relaxed);
    }
    history
}

struct Cluster {
    dir: TempDir,
    addresses: Vec<String>,
    processes: [Option<Child>; NODES],
    load: Arc<Load>,
    kills: u64,
}

impl Cluster {
    fn new() -> Cluster {
        Cluster {
            dir: kit::scratch::dir(),
            addresses: (0..NODES).map(|_| kit::ports::address()).collect(),
            processes: Default::default(),
            load: Arc::default(),
            kills: 0,
        }
    }

    fn kill_some(&mut self, rng: &mut fastrand::Rng) {
        let leader = self.load.leader.load(Relaxed);
        let followers = [(leader + 1) % NODES, (leader + 2) % NODES];
        // A node that misses enough writes needs a snapshot, and resets its log.
        let missed = [0, 2 * CLIENTS, 4 * SNAPSHOT_ENTRIES][rng.usize(..3)];
        match rng.u8(..10) {
            0..4 => self.kill(&[leader]),
            4..7 => self.kill(&[followers[rng.usize(..2)]]),
            7 => return self.kill(&[leader, followers[0], followers[1]]),
            _ => {
                // The leader is left with entries that it must truncate when it returns.
                self.kill(&followers);
                self.kill(&[leader]);
                for follower in followers {
                    self.start(follower);
                }
            }
        }
        self.await_writes(missed);
    }

    fn start_stopped(&mut self) {
        for id in 0..NODES {
            if self.processes[id].is_none() {
                self.start(id);
            }
        }
    }

    fn start(&mut self, id: usize) {
        let dir = self.dir.path().join(id.to_string());
        fs::create_dir_all(&dir).unwrap();
        let output = File::options().create(true).append(true).open(dir.join("output")).unwrap();
        let settings = Settings { id, addresses: self.addresses.clone(), dir };
        let mut command = Command::new(env::current_exe().unwrap());
        command.args(["--exact", "--nocapture", "kills::acknowledged_writes_survive_kills"]);
        command.env(NODE_VARIABLE, serde_json::to_string(&settings).unwrap());
        command.stdin(Stdio::piped()).stdout(output.try_clone().unwrap()).stderr(output);
        self.processes[id] = Some(command.spawn().unwrap());
    }

    /// Signals all the nodes before it waits for any.
    fn kill(&mut self, ids: &[usize]) {
        for &id in ids {
            self.processes[id].as_mut().unwrap().kill().unwrap();
        }
        for &id in ids {
            let status = self.processes[id].take().unwrap().wait().unwrap();
            assert_eq!(status.signal(), Some(SIGKILL), "node {id} exited: {status}");
            self.kills += 1;
        }
    }

    fn await_writes(&mut self, count: u64) {
        let goal = self.load.acknowledged.load(Relaxed) + count;
        self.until("writes are acknowledged", |load| load.acknowledged.load(Relaxed) >= goal);
    }

    /// Waits for a condition, and fails if a node exits meanwhile.
    fn until(&mut self, what: &str, mut condition: impl FnMut(&Load) -> bool) {
        wait::until(what, || {
            for process in self.processes.iter_mut().flatten() {
                assert_eq!(process.try_wait().unwrap(), None, "a node exited");
            }
            condition(&self.load)
        });
    }

    fn output(&self, id: usize) -> String {
        fs::read_to_string(self.dir.path().join(format!("{id}/output"))).unwrap_or_default()
    }

    fn count(&self, event: &str) -> usize {
        (0..NODES).map(|id| self.output(id).matches(&format!("event: {event}")).count()).sum()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().flatten() {
            drop(process.kill());
            drop(process.wait());
        }
        if thread::panicking() {
            self.dir.disable_cleanup(true);
            eprintln!("the nodes' logs and output remain in {}", self.dir.path().display());
            for id in 0..NODES {
                let output = self.output(id);
                let lines: Vec<&str> = output.lines().collect();
                eprintln!("node {id}:\n{}", lines[lines.len().saturating_sub(10)..].join("\n"));
            }
        }
    }
}
