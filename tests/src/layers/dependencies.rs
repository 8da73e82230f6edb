//! Checks that dependencies between the crates of the workspace go one way. Dev-dependencies are
//! exempt.

use std::path::Path;

use super::{Package, assert_no_violations, packages};

/// The allowed dependencies of each package, keyed by the package's directory. A row names only
/// packages of earlier rows, which rules out cycles.
///
/// `server/tools/ctl`, `server/tools/backup` and `server/tools/migrate` are clients. The node's crates must not use
/// them; only the `server` binary depends on both client and node crates. A front end for another
/// client protocol may depend only on `server/core/service`, `protocol`, `tls` and the crates that define
/// its own data.
#[rustfmt::skip]
const ALLOWED: &[(&str, &[&str])] = &[
    ("engine", &[]),
    ("engine/openraft", &["engine"]),
    ("raft", &[]),
    ("protocol", &[]),
    ("tls", &[]),
    ("clients/rust", &["protocol", "tls"]),

    ("server/api/etcd-api", &[]),
    ("server/api/http2", &[]),
    ("server/core/support", &["engine", "raft", "protocol", "tls"]),
    ("server/core/mutant", &[]),
    ("server/tools/objects", &["server/core/support"]),
    ("server/core/znode", &["protocol"]),
    ("server/core/state", &["engine", "protocol", "server/core/mutant", "server/core/znode"]),
    ("server/core/etcd-auth", &["protocol", "server/core/support", "server/core/state"]),
    ("server/api/etcd-snapshot", &["protocol", "server/api/etcd-api", "server/core/state", "server/core/etcd-auth"]),
    ("server/core/replica", &["engine", "raft", "protocol", "server/core/support", "server/core/state"]),
    ("server/core/service", &[
        "engine", "raft", "protocol", "tls", "server/core/support", "server/core/state", "server/core/replica",
        "server/core/etcd-auth", "server/core/znode",
    ]),
    ("server/api/etcd", &[
        "protocol", "tls", "server/api/etcd-api", "server/api/etcd-snapshot", "server/api/http2",
        "server/core/service", "server/core/support", "server/core/mutant",
    ]),
    ("server/api/zookeeper", &["protocol", "tls", "server/core/znode", "server/core/service"]),
    ("server/node", &[
        "engine", "raft", "protocol", "tls", "server/core/support", "server/core/state", "server/core/replica",
        "server/core/service", "server/api/etcd", "server/api/zookeeper", "server/core/znode",
    ]),

    ("server/tools/ctl", &[
        "engine", "raft", "protocol", "tls", "clients/rust", "server/core/support", "server/core/state",
        "server/core/znode",
    ]),
    ("server/tools/backup", &[
        "server/tools/objects", "protocol", "clients/rust", "server/core/support", "server/core/state", "server/core/etcd-auth", "server/tools/ctl",
        "server/core/znode",
    ]),
    ("server/tools/migrate", &[
        "protocol", "tls", "clients/rust", "server/api/etcd-api", "server/core/support", "server/core/state",
        "server/core/etcd-auth", "server/api/etcd-snapshot", "server/tools/ctl", "server/tools/backup", "server/core/znode",
    ]),

    ("server", &[
        "engine", "raft", "protocol", "tls", "clients/rust", "server/core/support", "server/core/state",
        "server/core/replica", "server/core/service", "server/node", "server/tools/ctl", "server/tools/backup",
        "server/tools/migrate", "server/core/znode",
    ]),

    ("tests/checker", &["protocol"]),
    ("bench/report", &[]),
    ("tests/kit", &[]),
    // The load generator knows only the client protocols, and starts the server as a program.
    ("bench", &[
        "protocol", "tls", "clients/rust", "server/api/etcd-api", "server/core/znode", "tests/checker", "tests/kit",
        "bench/report", "server/api/http2",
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
    assert!(check("server/node", "server/core/service").is_empty());
    assert_eq!(
        check("server/node", "server/tools/ctl"),
        ["server/node must not depend on server/tools/ctl"]
    );
    assert_eq!(
        check("server/new", "protocol"),
        ["server/new has no row in the table of allowed dependencies"]
    );
}
