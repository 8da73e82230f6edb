//! Tests that continuous backup covers the znode tree.

use znode::Permissions;

use super::{digest_acl, populate, start, without_ephemeral};
use crate::support::archive::Archive;
use crate::znodes::session::Session;

#[test]
fn tree_that_is_created_after_the_base_is_restored_from_the_changes() {
    let ((source, from), archive) = (start(&[]), Archive::new());
    let follower = archive.follow(&source, &[]);
    let base = source.put("city", "Berlin");
    follower.wait_for(base);

    let mut session = populate(&from);
    let earlier = (without_ephemeral(session.tree("/")), source.put("city", "Bonn"));
    session.set_data("/queue/item-0000000002", &[5; 200]);
    session.set_data("/app-large", b"");
    session.set_acl("/app", &digest_acl(Permissions::READ));
    session.delete("/queue/item-0000000000");
    session.delete("/ttl");
    let later = (without_ephemeral(session.tree("/")), source.put("city", "Ulm"));
    follower.stop();

    for (expected, revision) in [earlier, later] {
        let (target, to) = start(&[]);
        let revision = revision.to_string();
        target.run(&["backup", "restore", &archive.url(), "--revision", &revision]).expect(0, &[]);
        assert_eq!(Session::open(&to, 0).tree("/"), expected);
    }
    let follower = archive.follow(&source, &["--base-every", "1s"]);
    follower.wait_for_log(&format!("equals the one at {base} with"));
}
