//! Checks that dependencies between the crates of the workspace go one way. Dev-dependencies are
//! exempt.

use std::path::Path;

use super::{Package, assert_no_violations, packages};

/// The allowed dependencies of each package, keyed by the package's directory. A row names only
/// packages of earlier rows, which rules out cycles.
///
/// `server/ctl`, `server/backup` and `server/migrate` are clients. The node's crates must not use
/// them; only the `server` binary depends on both client and node crates. A front end for another
/// client protocol may depend only on `server/service`, `protocol`, `tls` and the crates that define
/// its own data.
#[rustfmt::skip]
const ALLOWED: &[(&str, &[&str])] = &[
    ("engine", &[]),
    ("engine/openraft", &["engine"]),
    ("raft", &[]),
    ("protocol", &[]),
    ("tls", &[]),
    ("client", &["protocol", "tls"]),
    ("compat/protocol", &["protocol"]),
    ("compat/client", &["client"]),

    ("server/etcd-api", &[]),
    ("server/http2", &[]),
    ("server/support", &["engine", "raft", "protocol", "tls"]),
    ("server/mutant", &[]),
    ("server/objects", &["server/support"]),
    ("server/znode", &["protocol"]),
    ("server/state", &["engine", "protocol", "server/mutant", "server/znode"]),
    ("server/etcd-auth", &["protocol", "server/support", "server/state"]),
    ("server/etcd-snapshot", &["protocol", "server/etcd-api", "server/state", "server/etcd-auth"]),
    ("server/replica", &["engine", "raft", "protocol", "server/support", "server/state"]),
    ("server/service", &[
        "engine", "raft", "protocol", "tls", "server/support", "server/state", "server/replica",
        "server/etcd-auth", "server/znode",
    ]),
    ("server/etcd", &[
        "protocol", "tls", "server/etcd-api", "server/etcd-snapshot", "server/http2",
        "server/service", "server/support", "server/mutant",
    ]),
    ("server/zookeeper", &["protocol", "tls", "server/znode", "server/service"]),
    ("server/node", &[
        "engine", "raft", "protocol", "tls", "server/support", "server/state", "server/replica",
        "server/service", "server/etcd", "server/zookeeper", "server/znode",
    ]),

    ("server/ctl", &[
        "engine", "raft", "protocol", "tls", "client", "server/support", "server/state",
        "server/znode",
    ]),
    ("server/backup", &[
        "server/objects", "protocol", "client", "server/support", "server/state", "server/etcd-auth", "server/ctl",
        "server/znode",
    ]),
    ("server/migrate", &[
        "protocol", "tls", "client", "server/etcd-api", "server/support", "server/state",
        "server/etcd-auth", "server/etcd-snapshot", "server/ctl", "server/backup", "server/znode",
    ]),

    ("server", &[
        "engine", "raft", "protocol", "tls", "client", "server/support", "server/state",
        "server/replica", "server/service", "server/node", "server/ctl", "server/backup",
        "server/migrate", "server/znode",
    ]),

    ("tests/checker", &["protocol"]),
    ("bench/report", &[]),
    ("tests/kit", &[]),
    // The load generator knows only the client protocols, and starts the server as a program.
    ("bench", &[
        "protocol", "tls", "client", "server/etcd-api", "server/znode", "tests/checker", "tests/kit",
        "bench/report", "server/http2",
    ]),
];

/// Unpublished test and benchmark packages, which may depend on any package.
const TOOLS: [&str; 5] = ["tests", "bench/criterion", "bench/log-costs", "bench/rivals", "fuzz"];

fn violations(package: &Package) -> Vec<String> {
    let dir = package.dir.to_str().unwrap();
    if TOOLS.contains(&dir) {
        return Vec::new();
    }
    let Some((_, allowed)) = ALLOWED.iter().find(|(row, _)| *row == dir) else {
        return vec![format!("{dir} has no row in the table of allowed dependencies")];
    };
    let dependencies = package.dependencies.iter();
    dependencies
        .filter(|dependency| !allowed.iter().any(|allowed| Path::new(allowed) == *dependency))
        .map(|dependency| format!("{dir} must not depend on {}", dependency.display()))
        .collect()
}

#[test]
fn crates_have_only_allowed_dependencies() {
    assert_no_violations(&packages().iter().flat_map(violations).collect::<Vec<_>>());
}

#[test]
fn table_lists_each_package_after_its_dependencies() {
    for (index, (dir, allowed)) in ALLOWED.iter().enumerate() {
        for dependency in *allowed {
            let is_earlier = ALLOWED[..index].iter().any(|(row, _)| row == dependency);
            assert!(is_earlier, "{dependency} must be listed before {dir}");
        }
    }
}

#[test]
fn forbidden_dependency_and_unlisted_package_are_reported() {
    let check = |dir: &str, dependency: &str| {
        let dependencies = vec![dependency.into()];
        violations(&Package { dir: dir.into(), dependencies, roots: Vec::new() })
    };
    assert!(check("server/node", "server/service").is_empty());
    assert_eq!(check("server/node", "server/ctl"), ["server/node must not depend on server/ctl"]);
    assert_eq!(
        check("server/new", "protocol"),
        ["server/new has no row in the table of allowed dependencies"]
    );
}
