//! Tests of restoring the znode tree from an archive, and a subtree into a running cluster.

use znode::Permissions;

use super::{digest_acl, populate, start, stat, without_ephemeral};
use crate::support::archive::Archive;
use crate::znodes::session::{PERSISTENT, SEQUENTIAL, Session};

#[test]
fn fold_of_the_tree_equals_a_backup_of_the_same_revision() {
    let (node, address) = start(&[]);
    node.put("city", "Berlin");
    let archive = Archive::new();
    let agent = archive.follow(&node, &[]);
    agent.wait_for(2);
    let mut session = populate(&address);
    let steps: [fn(&mut Session); 3] = [
        |_| (),
        |it| it.set_acl("/queue/item-0000000002", &digest_acl(Permissions::READ)),
        |it| it.delete("/app/null"),
    ];
    let mut backups = Vec::new();
    for step in steps {
        step(&mut session);
        let backup = node.save();
        backups.push((u64::from_le_bytes(backup[28..36].try_into().unwrap()), backup));
    }
    agent.wait_for(backups.last().unwrap().0);
    for (revision, saved) in backups {
        let made = archive.run("make", &["--revision", &revision.to_string(), "-"]).expect(0, &[]);
        assert!(made.stdout[..36] == saved[..36] && made.stdout[56..] == saved[56..], "{revision}");
    }
}

#[test]
fn deleted_subtree_is_put_back_into_a_running_cluster() {
    let (node, address) = start(&[]);
    let mut session = populate(&address);
    let (app, queue) = (session.tree("/app"), without_ephemeral(session.tree("/queue")));
    let backup = node.save();
    let restore = |path: &str| node.restore(&backup, &["--into-live", "--yes", "--znode", path]);
    let delete_subtree = |session: &mut Session, top: &str| {
        for (path, ..) in session.tree(top).iter().rev() {
            session.delete(path);
        }
    };
    delete_subtree(&mut session, "/app");
    delete_subtree(&mut session, "/queue");
    restore("/app/null").expect(3, &["no znode `/app`", "--znode /app"]);
    restore("/other").expect(3, &["the backup has no znode `/other`"]);
    assert!(restore("/app").expect(0, &[]).text().starts_with("+ /app\n+ /app/empty\n"));
    assert_eq!(session.tree("/app"), app);
    restore("/").expect(0, &[]);
    assert_eq!(session.tree("/queue"), queue);
    assert_eq!(stat(&node, "/queue")["mode"], "container");

    // A client has created the parent again. It keeps its data, but must not reuse the sequence
    // numbers of the restored children.
    delete_subtree(&mut session, "/queue");
    session.create("/queue", Some(b"new"), PERSISTENT);
    assert!(restore("/queue").expect(0, &[]).text().contains("next sequence number"));
    let restored = session.tree("/queue");
    assert_eq!((restored[0].1.as_deref(), &restored[1..]), (Some(&b"new"[..]), &queue[1..]));
    assert_eq!(session.create("/queue/item-", None, SEQUENTIAL), "/queue/item-0000000004");
}

/// Regression: an oversized znode stopped the restore only after all keys had been written.
#[test]
fn backup_with_a_znode_above_the_limit_restores_nothing() {
    let ((source, address), (target, _)) = (start(&[]), start(&["--value-bytes-max", "65536"]));
    source.put("city", "Berlin");
    populate(&address);
    target
        .run(&["backup", "restore", &target.files().write("backup", source.save())])
        .expect(1, &["znode `/app-large` does not fit", "nothing was restored"]);
    assert_eq!(target.run(&["count"]).text(), "0\n");
}
