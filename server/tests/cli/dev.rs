//! Tests of `holdfast dev`.

use std::net::TcpListener;
use std::path::Path;

use kit::limit::{self, Permit};
use kit::{ports, wait};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::{Dir, Process, Run, holdfast, program, run};

/// Returns a `--base-port` at which the six ports of each of three nodes are free.
fn base_port() -> u16 {
    ports::reserve(53).unwrap()
}

/// A running `holdfast dev`.
struct Dev {
    process: Process,
    endpoints: String,
    _permit: Permit,
}

impl Dev {
    /// Starts `dev` with SIGHUP ignored, as under `nohup`, and with `dir` as its `TMPDIR`.
    fn start(dir: &Dir, flags: &[&str]) -> Dev {
        let (permit, base) = (limit::acquire(3), base_port());
        let mut dev = program("sh", &["-c", "trap '' HUP; exec \"$H\" dev \"$@\"", "sh"]);
        dev.args(["--base-port", &base.to_string()]).args(flags).current_dir(dir.root());
        dev.env("TMPDIR", dir.root()).env("HOLDFAST_ELECTION_TIMEOUT_MS", "1000");
        let mut process = Process::piped(&mut dev);
        let endpoints = [0, 1, 2].map(|offset| format!("127.0.0.1:{}", base + offset)).join(",");
        let ready = process.read_until(|line| line.starts_with("ready "));
        assert_eq!(ready, format!("ready {endpoints}"));
        Dev { process, endpoints, _permit: permit }
    }

    fn run(&self, arguments: &[&str]) -> Run {
        run(holdfast(arguments).args(["--endpoints", &self.endpoints, "--timeout", "60s"]))
    }

    fn stop(self, signal: Signal) {
        self.process.stop(signal).expect(0, &[]);
    }
}

/// Parses the node id and address from a line `leader: node N at ADDR, term T`.
fn leader_of(line: &str) -> (u64, String) {
    let mut words = line.split([' ', ',']);
    let id = words.nth(2).unwrap().parse().unwrap();
    (id, words.nth(1).unwrap().to_owned())
}

/// Finds the process of the node whose data directory is `dir/node-ID`.
fn process_of(dir: &Path, id: u64) -> Pid {
    let data = dir.canonicalize().unwrap().join(format!("node-{id}"));
    let wanted = data.to_str().unwrap().to_owned();
    let pids = std::fs::read_dir("/proc").unwrap().filter_map(|entry| {
        entry.unwrap().file_name().to_str().and_then(|name| name.parse::<i32>().ok())
    });
    let mut found = pids.filter(|pid| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split('\0').any(|argument| argument == wanted)
    });
    Pid::from_raw(found.next().expect("the node runs")).unwrap()
}

#[test]
fn cluster_serves_at_every_endpoint_shows_its_leader_and_survives_its_loss() {
    let dir = Dir::new();
    let mut cluster = Dev::start(&dir, &["--dir", dir.root().to_str().unwrap()]);
    let leader = cluster.process.read_until(|line| line.starts_with("leader: "));
    for (number, endpoint) in cluster.endpoints.split(',').enumerate() {
        let key = format!("key-{number}");
        run(&mut holdfast(&["put", &key, "v", "--endpoints", endpoint])).expect(0, &[]);
        let got = run(&mut holdfast(&["get", &key, "--endpoints", endpoint])).expect(0, &[]);
        assert_eq!(got.text(), "v\n");
    }
    let one = cluster.endpoints.split(',').next().unwrap();
    let status = run(&mut holdfast(&["status", "-o", "json", "--endpoints", one])).expect(0, &[]);
    let roles: Vec<_> =
        status.json().as_array().unwrap().iter().map(|it| it["role"].clone()).collect();
    assert_eq!(roles.len(), 3, "one endpoint is enough to find all: {roles:?}");

    // Send SIGHUP, as a closed terminal would. `dev` was started with that signal ignored, as under
    // `nohup`.
    cluster.process.signal(Signal::HUP);
    let (old, address) = leader_of(&leader);
    kill_process(process_of(dir.root(), old), Signal::KILL).unwrap();
    let (new, _) = leader_of(&cluster.process.read_until(|line| line.starts_with("leader: ")));
    assert_ne!(old, new);
    assert_eq!(
        cluster.run(&["range", "--keys-only"]).expect(0, &[]).text(),
        "key-0\nkey-1\nkey-2\n"
    );
    cluster.run(&["put", "after", "v"]).expect(0, &[]);
    let status = cluster.run(&["status"]).expect(0, &[]);
    let row = status.text().lines().find(|line| line.contains(&address)).unwrap();
    assert!(row.contains("unreachable"), "{row}");
    cluster.stop(Signal::INT);
}

#[test]
fn clusters_that_start_together_pick_free_ports_and_print_them() {
    let (dir, _permit) = (Dir::new(), limit::acquire(2));
    let start = || {
        let mut dev = holdfast(&["dev", "--nodes", "1", "--base-port", "0"]);
        Process::piped(dev.env("TMPDIR", dir.root()))
    };
    let mut clusters = [start(), start()];
    for (number, cluster) in clusters.iter_mut().enumerate() {
        let ready = cluster.read_until(|line| line.starts_with("ready "));
        let endpoint = ready.strip_prefix("ready ").unwrap();
        let key = format!("key-{number}");
        run(&mut holdfast(&["put", &key, "v", "--endpoints", endpoint])).expect(0, &[]);
        let keys = run(&mut holdfast(&["range", "--keys-only", "--endpoints", endpoint]));
        assert_eq!(keys.expect(0, &[]).text(), format!("{key}\n"));
        cluster.read_until(|line| line.contains("etcdctl --endpoints 127.0.0.1:"));
        cluster.read_until(|line| line.contains("zkCli.sh -server 127.0.0.1:"));
        let port: u16 = endpoint.rsplit_once(':').unwrap().1.parse().unwrap();
        cluster.read_until(|line| line.contains(&format!("kcat -b 127.0.0.1:{} ", port + 50)));
    }
    for cluster in clusters {
        cluster.stop(Signal::TERM).expect(0, &[]);
    }
}

#[test]
fn temporary_directory_is_removed_on_exit() {
    let parent = Dir::new();
    let cluster = Dev::start(&parent, &[]);
    assert_eq!(Dir::names(parent.root()).len(), 1);
    // The data must stay small, because a temporary directory may be in memory.
    let bytes = bytes_below(parent.root());
    assert!(bytes < 400 << 20, "three empty nodes take {bytes} bytes");
    cluster.stop(Signal::TERM);
    assert!(parent.is_empty());
}

/// The total size of all files under `path`.
fn bytes_below(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).unwrap().map(Result::unwrap);
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        Ok(metadata) => metadata.len(),
        // A temporary file was removed in the meantime.
        Err(_) => 0,
    });
    bytes.sum()
}

#[test]
fn nodes_die_with_dev_and_restart_from_its_directory() {
    let dir = Dir::new();
    let flags = ["--dir", dir.root().to_str().unwrap()];
    let mut cluster = Dev::start(&dir, &flags);
    cluster.run(&["put", "kept", "yes"]).expect(0, &[]);
    let nodes = [1, 2, 3].map(|id| process_of(dir.root(), id));
    cluster.process.signal(Signal::KILL);
    cluster.process.wait();
    wait::until("the nodes have exited", || !nodes.into_iter().any(is_running));
    // Restart the same members on different ports.
    let cluster = Dev::start(&dir, &flags);
    assert_eq!(cluster.run(&["get", "kept"]).expect(0, &[]).text(), "yes\n");
}

/// An orphan may not be reaped for a while, so a zombie counts as exited.
fn is_running(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    let state = stat.ok().and_then(|stat| stat.rsplit(')').next()?.trim().chars().next());
    state.is_some_and(|state| state != 'Z')
}

#[test]
fn dev_fails_with_the_log_of_a_node_that_cannot_start() {
    let dir = Dir::new();
    let base = base_port().to_string();
    let mut dev = holdfast(&["dev", "--base-port", &base, "--dir", dir.root().to_str().unwrap()]);
    dev.env("HOLDFAST_VALUE_BYTES_MAX", "huge");
    run(&mut dev).expect(1, &["node ", " exited (", "HOLDFAST_VALUE_BYTES_MAX: `huge`"]);
}

#[test]
fn dev_names_a_port_in_use_before_it_starts_anything() {
    let (dir, base) = (Dir::new(), base_port());
    let _taken = TcpListener::bind(("127.0.0.1", base + 10)).unwrap();
    let use_of_port = format!("port {}, the peer port of node 1, is in use", base + 10);
    dir.run(&["dev", "--nodes", "1", "--base-port", &base.to_string(), "--dir", "."])
        .expect(1, &[&use_of_port, "hint: ", "--base-port"]);
    assert!(dir.is_empty());
}
