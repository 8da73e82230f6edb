//! Checks that dependencies between the crates of the workspace go one way. Dev-dependencies are
//! exempt.

use std::path::Path;

use super::{Package, assert_no_violations, packages};

/// The layers of `ARCHITECTURE.md`, as folders. A package may depend on the packages of its own
/// folder, of [`LIBRARIES`], and of the folders in its row. The first matching row counts.
const LAYERS: &[(&str, &[&str])] = &[
    ("server/core", &[]),
    ("server/api", &["server/core"]),
    ("server/node", &["server/core", "server/api"]),
    ("server/tools", &["server/core", "server/api", "clients"]),
    ("server", &["clients"]),
    ("clients", &[]),
];

/// The libraries below all layers.
const LIBRARIES: [&str; 4] = ["engine", "raft", "protocol", "tls"];

/// The allowed dependencies of each package, keyed by the package's directory. A row names only
/// packages of earlier rows, which rules out cycles.
///
/// The table is stricter than [`LAYERS`]. A front end reaches the replica and the state only
/// through the service. A tool is a client, and shares only data formats with the node.
#[rustfmt::skip]
const ALLOWED: &[(&str, &[&str])] = &[
    ("engine", &[]),
    ("engine/openraft", &["engine"]),
    ("raft", &[]),
    ("protocol", &[]),
    ("tls", &[]),
    ("clients/rust", &["protocol", "tls"]),

    ("server/core/support", &["engine", "raft", "protocol", "tls"]),
    ("server/core/mutant", &[]),
    ("server/core/znode", &["protocol"]),
    ("server/core/records", &["protocol"]),
    ("server/core/state", &["engine", "protocol", "server/core/mutant", "server/core/znode"]),
    ("server/core/etcd-auth", &["protocol", "server/core/support", "server/core/state"]),
    ("server/core/replica", &[
        "engine", "raft", "protocol", "server/core/support", "server/core/state",
    ]),
    ("server/core/service", &[
        "engine", "raft", "protocol", "tls", "server/core/support", "server/core/state",
        "server/core/replica", "server/core/etcd-auth", "server/core/znode", "server/core/records",
    ]),

    ("server/api/etcd-api", &[]),
    ("server/api/http2", &[]),
    ("server/api/etcd-snapshot", &[
        "protocol", "server/core/state", "server/core/etcd-auth", "server/api/etcd-api",
    ]),
    ("server/api/etcd", &[
        "protocol", "tls", "server/core/service", "server/core/support", "server/core/mutant",
        "server/api/etcd-api", "server/api/etcd-snapshot", "server/api/http2",
    ]),
    ("server/api/zookeeper", &["protocol", "tls", "server/core/znode", "server/core/service"]),
    ("server/api/kafka", &["protocol", "tls", "server/core/records", "server/core/service"]),

    ("server/node", &[
        "engine", "raft", "protocol", "tls", "server/core/support", "server/core/state",
        "server/core/replica", "server/core/service", "server/core/znode", "server/api/etcd",
        "server/api/zookeeper", "server/api/kafka",
    ]),

    ("server/tools/objects", &["server/core/support"]),
    ("server/tools/ctl", &[
        "engine", "raft", "protocol", "tls", "clients/rust", "server/core/support",
        "server/core/state", "server/core/znode",
    ]),
    ("server/tools/backup", &[
        "protocol", "clients/rust", "server/core/support", "server/core/state",
        "server/core/etcd-auth", "server/core/znode", "server/core/records",
        "server/tools/objects", "server/tools/ctl",
    ]),
    ("server/tools/migrate", &[
        "protocol", "tls", "clients/rust", "server/core/support", "server/core/state",
        "server/core/etcd-auth", "server/core/znode", "server/api/etcd-api",
        "server/api/etcd-snapshot", "server/tools/ctl", "server/tools/backup",
    ]),

    ("server", &[
        "engine", "raft", "protocol", "tls", "clients/rust", "server/core/support",
        "server/core/state", "server/core/replica", "server/core/service", "server/core/znode",
        "server/node", "server/tools/ctl", "server/tools/backup", "server/tools/migrate",
    ]),

    ("tests/checker", &["protocol"]),
    ("bench/report", &[]),
    ("tests/kit", &[]),
    // The load generator knows only the client protocols, and starts the server as a program.
    ("bench", &[
        "protocol", "tls", "clients/rust", "server/core/znode", "server/api/etcd-api",
        "server/api/http2", "tests/checker", "tests/kit", "bench/report",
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

/// Whether the layers let the package in `dir` depend on the one in `dependency`.
fn follows_layers(dir: &Path, dependency: &Path) -> bool {
    let Some((own, lower)) = LAYERS.iter().find(|(folder, _)| dir.starts_with(folder)) else {
        return true;
    };
    LIBRARIES.iter().chain(*lower).chain([own]).any(|folder| dependency.starts_with(folder))
}

#[test]
fn dependencies_follow_the_folders() {
    for Package { dir, dependencies, .. } in packages() {
        for dependency in dependencies {
            let (from, to) = (dir.display(), dependency.display());
            assert!(follows_layers(&dir, &dependency), "{from} is not above {to}");
        }
    }
    for (dir, dependency) in [
        ("server/core/service", "server/api/kafka"),
        ("server/api/kafka", "server/node"),
        ("server/node", "server/tools/ctl"),
        ("server/node", "clients/rust"),
        ("clients/rust", "server/core/state"),
    ] {
        assert!(!follows_layers(Path::new(dir), Path::new(dependency)), "{dir}: {dependency}");
    }
}

#[test]
fn every_server_crate_is_in_the_folder_of_a_layer() {
    for Package { dir, .. } in packages().iter().filter(|it| it.dir.starts_with("server")) {
        let is_layer = |folder: &Path| LAYERS.iter().any(|(layer, _)| Path::new(layer) == folder);
        let is_grouped = dir.parent().is_some_and(|it| it != Path::new("server") && is_layer(it));
        assert!(is_layer(dir) || is_grouped, "{} is in no layer", dir.display());
    }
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
