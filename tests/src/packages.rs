//! Checks that published crates build from the registry: every workspace crate that they depend on
//! is also published, under a `holdfast-` name. Also checks their registry metadata and the build
//! context of the container image.

use serde_json::Value;

use crate::layers::metadata;

mod image;

const PUBLISHED: [&str; 25] = [
    "holdfast-backup",
    "holdfast-client",
    "holdfast-ctl",
    "holdfast-engine",
    "holdfast-etcd",
    "holdfast-etcd-api",
    "holdfast-etcd-auth",
    "holdfast-etcd-snapshot",
    "holdfast-http2",
    "holdfast-kafka",
    "holdfast-migrate",
    "holdfast-mutant",
    "holdfast-node",
    "holdfast-objects",
    "holdfast-protocol",
    "holdfast-raft",
    "holdfast-records",
    "holdfast-replica",
    "holdfast-server",
    "holdfast-service",
    "holdfast-state",
    "holdfast-support",
    "holdfast-tls",
    "holdfast-znode",
    "holdfast-zookeeper",
];

fn packages() -> Vec<Value> {
    metadata()["packages"].as_array().unwrap().clone()
}

fn published() -> Vec<Value> {
    let mut packages = packages();
    // `cargo metadata` shows `publish = false` as an empty list of registries, and the default as
    // null.
    packages.retain(|package| package["publish"].is_null());
    packages
}

#[test]
fn only_public_crates_are_published() {
    let mut names: Vec<_> =
        published().iter().map(|package| package["name"].as_str().unwrap().to_owned()).collect();
    names.sort();
    assert_eq!(names, PUBLISHED, "internal packages must set `publish = false`");
}

#[test]
fn published_crates_depend_only_on_published_crates_of_the_same_version() {
    for package in published() {
        let same = format!("={}", package["version"].as_str().unwrap());
        for dependency in package["dependencies"].as_array().unwrap() {
            // Cargo strips dev-dependencies without a version when it publishes.
            let is_left_out = dependency["kind"] == "dev" && dependency["req"] == "*";
            if dependency["path"].is_null() || is_left_out {
                continue;
            }
            let (name, needed) = (&package["name"], &dependency["name"]);
            assert!(PUBLISHED.contains(&needed.as_str().unwrap()), "{name} needs {needed}");
            assert_eq!(dependency["req"], *same, "{name} needs {needed}");
        }
    }
}

#[test]
fn published_packages_are_described() {
    for package in published() {
        for field in ["description", "documentation", "license", "readme"] {
            assert!(package[field].is_string(), "{} has no {field}", package["name"]);
        }
        let keywords = package["keywords"].as_array().unwrap().len();
        assert!((1..=5).contains(&keywords), "{} has {keywords} keywords", package["name"]);
    }
}
