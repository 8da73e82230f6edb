//! Tests of `holdfast dev`.

use std::path::Path;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use support::clock::Clock;

use crate::support::{Process, Run, free_ports, holdfast, run};

/// Returns a free `--base-port` for three nodes. The peer, admin and etcd ports (base + 10, 20 and
/// 30) are free too.
fn base_port() -> u16 {
    free_ports(33)
}

/// Builds a `holdfast` command that starts with SIGHUP ignored, as under `nohup`.
fn under_nohup(arguments: &[&str]) -> Command {
    let direct = holdfast(arguments);
    let mut command = Command::new("sh");
    command.args(["-c", "trap '' HUP; exec \"$0\" \"$@\""]).arg(direct.get_program());
    for (name, value) in direct.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command.args(direct.get_args()).stdin(Stdio::null());
    command
}

struct Cluster {
    process: Process,
    endpoints: String,
}

impl Cluster {
    fn start(flags: &[&str]) -> Cluster {
        Cluster::start_at(base_port(), flags)
    }

    fn start_at(base: u16, flags: &[&str]) -> Cluster {
        let mut dev = under_nohup(&["dev", "--base-port", &base.to_string()]);
        dev.args(flags);
        let mut process = Process::spawn(dev.stdout(Stdio::piped()).stderr(Stdio::piped()));
        let ready = process.read_until(|line| line.starts_with("ready "));
        let expected: Vec<String> =
            (base..base + 3).map(|port| format!("127.0.0.1:{port}")).collect();
        assert_eq!(ready, format!("ready {}", expected.join(",")));
        Cluster { process, endpoints: expected.join(",") }
    }

    fn run(&self, arguments: &[&str]) -> Run {
        run(holdfast(arguments).args(["--endpoints", &self.endpoints, "--timeout", "30s"]))
    }

    /// Stops the cluster with SIGINT, as ctrl-C does.
    fn stop(mut self) {
        self.process.signal(Signal::INT);
        assert!(self.process.wait().success());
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
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&["--dir", dir.path().to_str().unwrap()]);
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
    kill_process(process_of(dir.path(), old), Signal::KILL).unwrap();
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
    cluster.stop();
}

/// Regression test: without a quorum, `backup save` waited for 60 s and `watch --revision` for 36
/// s, regardless of `--timeout`.
#[test]
fn long_running_commands_time_out_if_started_during_an_outage() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(&["--dir", dir.path().to_str().unwrap()]);
    cluster.run(&["put", "key", "value"]).expect(0, &[]);
    for id in [1, 2] {
        kill_process(process_of(dir.path(), id), Signal::KILL).unwrap();
    }
    let file = dir.path().join("backup");
    let begun = Clock::start();
    for arguments in [
        &["backup", "save", file.to_str().unwrap()][..],
        &["watch", "--revision", "2"],
        &["watch"],
        &["tail", "--from", "2"],
    ] {
        let last = ["--timeout", "1s", "--endpoints", &cluster.endpoints];
        run(holdfast(arguments).args(last)).expect(5, &["request timed out ("]);
    }
    assert!(begun.now().0 < 30_000_000, "{:?}", begun.now());
    cluster.stop();
}

#[test]
fn cluster_restarts_from_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    let flags = ["--dir", dir.path().to_str().unwrap()];
    let cluster = Cluster::start(&flags);
    cluster.run(&["put", "kept", "yes"]).expect(0, &[]);
    cluster.stop();
    // Restart the same members on different ports.
    let cluster = Cluster::start(&flags);
    assert_eq!(cluster.run(&["get", "kept"]).expect(0, &[]).text(), "yes\n");
    cluster.stop();
}

#[test]
fn temporary_directory_is_removed_on_exit() {
    let parent = tempfile::tempdir().unwrap();
    let base = base_port();
    let mut dev = holdfast(&["dev", "--base-port", &base.to_string()]);
    dev.env("TMPDIR", parent.path());
    let mut process = Process::spawn(dev.stdout(Stdio::piped()));
    process.read_until(|line| line.starts_with("ready "));
    assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 1);
    // The data must stay small, because a temporary directory may be in memory.
    let bytes = bytes_below(parent.path());
    assert!(bytes < 400 << 20, "three empty nodes take {bytes} bytes");
    process.signal(Signal::TERM);
    assert!(process.wait().success());
    assert_eq!(std::fs::read_dir(parent.path()).unwrap().count(), 0);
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
fn nodes_die_with_dev() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(&["--dir", dir.path().to_str().unwrap()]);
    let nodes: Vec<Pid> = (1..=3).map(|id| process_of(dir.path(), id)).collect();
    cluster.process.signal(Signal::KILL);
    cluster.process.wait();
    for node in nodes {
        // The orphaned node may not be reaped for a while, so a zombie counts as exited.
        while is_running(node) {}
    }
}

fn is_running(pid: Pid) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
    let state = stat.ok().and_then(|stat| stat.rsplit(')').next()?.trim().chars().next());
    state.is_some_and(|state| state != 'Z')
}

#[test]
fn dev_fails_with_the_log_of_a_node_that_cannot_start() {
    let dir = tempfile::tempdir().unwrap();
    let base = base_port().to_string();
    let mut dev = holdfast(&["dev", "--base-port", &base, "--dir", dir.path().to_str().unwrap()]);
    dev.env("HOLDFAST_VALUE_BYTES_MAX", "huge");
    run(&mut dev).expect(1, &["node ", " exited (", "HOLDFAST_VALUE_BYTES_MAX: `huge`"]);
}
