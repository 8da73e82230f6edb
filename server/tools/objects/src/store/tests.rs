//! Tests of the store over a directory and over memory.

use std::fs;

use super::*;
use crate::envelope::EnvelopeError;
use crate::memory::{Faults, Memory};

fn directory(root: &std::path::Path) -> Store {
    Store::open(&Location::directory(root), &Options::default()).unwrap()
}

pub(crate) fn read(download: Result<Download, Error>) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    download?.read_to_end(&mut bytes).map_err(|error| Error::find(&error).unwrap().clone())?;
    Ok(bytes)
}

fn names(store: &Store, folder: &str) -> Vec<String> {
    store.list(folder).unwrap().into_iter().map(|entry| entry.name).collect()
}

fn check_contract(store: &Store) {
    assert!(names(store, "").is_empty() && store.folders("").unwrap().is_empty());
    for name in ["a/x/2", "a/x/1", "a/y", "ab/z"] {
        store.put(name, name.as_bytes()).unwrap();
    }
    assert_eq!(store.folders("").unwrap(), ["a", "ab"]);
    assert_eq!(store.folders("a").unwrap(), ["x"]);
    assert_eq!(names(store, "a/"), ["a/x/1", "a/x/2", "a/y"]);

    store.put("a/y", b"a/y").unwrap();
    for other in ["a/", "a/z", "a/y+"] {
        assert!(matches!(store.put("a/y", other.as_bytes()), Err(Error::Conflict { .. })));
    }
    let all: Vec<_> = store.get_all(vec!["a/y".into(), "none".into()]).map(read).collect();
    assert!(matches!(&all[..], [Ok(bytes), Err(Error::NotFound { .. })] if bytes == b"a/y"));

    let mut upload = store.upload("c/big").unwrap();
    upload.write_all(&vec![1; 200_000]).unwrap();
    store.upload("c/dropped").unwrap().write_all(b"lost").unwrap();
    assert!(names(store, "c").is_empty());
    upload.commit().unwrap();
    assert_eq!(names(store, "c"), ["c/big"]);
    assert!(matches!(store.upload("c/big").unwrap().commit_new(), Err(Error::Conflict { .. })));
    assert_eq!(read(store.get("c/big")).unwrap(), vec![1; 200_000]);

    store.delete("c/big").unwrap();
    store.delete("c/big").unwrap();
    assert_eq!(names(store, "").len(), 4);
    for name in ["../outside", "/etc/x", "a//b", ""] {
        assert!(matches!(store.put(name, b""), Err(Error::Configuration { .. })), "{name}");
    }
}

#[test]
fn every_backend_keeps_the_contract_with_and_without_keys() {
    for keys in [None, Some(Keys::ephemeral())] {
        let root = tempfile::tempdir().unwrap();
        check_contract(&directory(&root.path().join("new")).with_keys(keys.clone()));
        check_contract(&Memory::new(1).store().with_keys(keys));
    }
}

#[test]
fn swapped_and_plain_objects_are_rejected() {
    let memory = Memory::new(1);
    let store = memory.store().with_keys(Some(Keys::ephemeral()));
    store.put("one/changes", b"a known value").unwrap();
    let stored = memory.raw("one/changes").unwrap();
    assert!(!stored.windows(5).any(|window| window == b"known"));
    memory.set_raw("two/changes", stored);
    memory.set_raw("plain", b"a known value".to_vec());
    assert!(matches!(
        read(store.get("two/changes")),
        Err(Error::Envelope { source: EnvelopeError::WrongName { .. }, .. })
    ));
    assert_eq!(read(store.get_unbound("two/changes")).unwrap(), b"a known value");
    assert!(read(store.get("plain")).unwrap_err().is_damage());
    assert!(store.put("plain", b"a known value").unwrap_err().is_damage());
    assert!(!read(memory.store().get("one/changes")).unwrap_err().is_damage());
}

#[test]
fn retried_puts_succeed_under_all_faults() {
    let memory = Memory::new(7);
    memory.set_faults(Faults { fail: 0.2, lose_answer: 0.3, list_late: 0.5, hang: 0.2 });
    let store = memory.store().with_keys(Some(Keys::ephemeral()));
    let mut errors = 0;
    for name in (0..50).map(|number| number.to_string()) {
        while let Err(error) = store.put(&name, name.as_bytes()) {
            assert!(error.is_transient(), "{error}");
            errors += 1;
        }
    }
    assert!(errors > 20);
    memory.set_faults(Faults { list_late: 0.5, ..Faults::default() });
    let listed: Vec<_> = (0..4).map(|_| names(&store, "").len()).collect();
    assert!(listed[0] < 50 && listed[3] == 50, "{listed:?}");
}

#[test]
fn abandoned_temporary_file_is_removed_but_a_running_upload_is_kept() {
    let root = tempfile::tempdir().unwrap();
    let mut running = directory(root.path()).upload("running").unwrap();
    running.write_all(b"data").unwrap();
    let abandoned = root.path().join(".incomplete/abandoned");
    fs::write(&abandoned, "data").unwrap();
    let store = directory(root.path());
    store.put("other", b"").unwrap();
    assert!(!abandoned.exists());
    running.commit().unwrap();
    assert_eq!(names(&store, ""), ["other", "running"]);
}

/// Regression: after an unmount, the folders were created again on the underlying disk.
#[test]
#[expect(clippy::disallowed_methods, reason = "the rename stands for an unmount")]
fn directory_that_vanishes_is_an_outage_until_it_returns() {
    let dir = tempfile::tempdir().unwrap();
    let (root, away) = (dir.path().join("mount"), dir.path().join("away"));
    let (writer, reader) = (directory(&root), directory(&root));
    writer.put("a/b/1", b"").unwrap();
    assert_eq!(names(&reader, "a"), ["a/b/1"]);
    fs::rename(&root, &away).unwrap();
    fs::create_dir(&root).unwrap();
    for store in [&writer, &reader] {
        assert!(store.put("a/b/2", b"").unwrap_err().is_transient());
        assert!(store.upload("a/b/2").is_err() && store.list("a").is_err());
        assert!(read(store.get("a/b/1")).unwrap_err().is_transient());
        assert!(store.delete("a/b/1").is_err());
    }
    fs::remove_dir(&root).unwrap();
    fs::rename(&away, &root).unwrap();
    writer.put("a/b/2", b"").unwrap();
    assert_eq!(names(&reader, "a"), ["a/b/1", "a/b/2"]);
}

#[test]
fn missing_parent_of_the_directory_is_not_created() {
    let dir = tempfile::tempdir().unwrap();
    assert!(directory(&dir.path().join("nas:/backups")).put("name", b"").is_err());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn file_in_place_of_the_directory_is_an_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let store = directory(file.path());
    assert!(matches!(store.list(""), Err(Error::Io { .. })));
    assert!(matches!(store.upload("name"), Err(Error::Io { .. })));
}

#[cfg(not(feature = "cloud"))]
#[test]
fn build_without_the_feature_rejects_a_bucket_with_a_hint() {
    let error = Store::open(&"s3://bucket".parse().unwrap(), &Options::default()).unwrap_err();
    assert!(error.hint().unwrap().contains("--features cloud"));
}
