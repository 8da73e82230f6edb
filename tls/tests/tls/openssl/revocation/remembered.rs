//! Tests of the revocations that a node remembers after its lists have lost them.

use super::*;

const HOLD_ALICE: &str = "alice -crl_reason certificateHold";
const EARLIER: &str = "-crl_lastupdate 20200101000000Z";

/// A PKI in which the CA `issuing` has issued `alice` and `bob`. With `is_trusted`, that CA is in
/// the CA file; otherwise only its clients present it.
fn pki_with_intermediate(is_trusted: bool) -> Option<Pki> {
    let pki = require(OPENSSL).then(Pki::new)?;
    pki.issue("issuing", "root", &[CA]);
    pki.issue("alice", "issuing", &[]);
    pki.issue("bob", "issuing", &[]);
    pki.trust(if is_trusted { &["root", "issuing"] } else { &["root"] });
    Some(pki)
}

/// Gives a node one list after the other, and returns the clients that it then rejects.
async fn rejected_after(pki: &Pki, lists: &[&String]) -> Vec<&'static str> {
    pki.publish(lists[0]);
    let node = pki.node().unwrap();
    for list in &lists[1..] {
        pki.publish(list);
        node.reload().await;
    }
    node.rejected(pki, &["alice", "bob"]).await
}

/// Regression test: a list with a later date undid the revocations that it lacked.
#[tokio::test]
async fn no_list_undoes_a_revocation() {
    for is_trusted in [true, false] {
        let Some(pki) = pki_with_intermediate(is_trusted) else { return };
        let first = pki.list("issuing", &["alice"], "");
        let older = pki.list("issuing", &[], EARLIER);
        let newer = pki.list("issuing", &["bob"], "");
        let held = pki.list("issuing", &[HOLD_ALICE], EARLIER);
        assert_eq!(rejected_after(&pki, &[&first, &older]).await, ["alice"]);
        assert_eq!(rejected_after(&pki, &[&first, &newer]).await, ["alice", "bob"]);
        assert_eq!(rejected_after(&pki, &[&first, &held, &newer]).await, ["alice", "bob"]);
    }
}

#[tokio::test]
async fn only_a_newer_list_of_the_same_scope_lifts_a_hold() {
    for is_trusted in [true, false] {
        let Some(pki) = pki_with_intermediate(is_trusted) else { return };
        let (earlier, numbered) = (EARLIER, format!("{EARLIER} -crlexts number_256"));
        for (of_hold, of_next, is_lifted) in [
            (earlier, "", true),
            ("", earlier, false),
            (earlier, "-crlexts scoped", false),
            ("-crlexts number_255", &numbered, true),
            (&numbered, "-crlexts number_255", false),
        ] {
            let hold = pki.list("issuing", &[HOLD_ALICE, "bob"], of_hold);
            let rejected = rejected_after(&pki, &[&hold, &pki.list("issuing", &[], of_next)]).await;
            assert_eq!(
                rejected,
                ["alice", "bob"][usize::from(is_lifted)..],
                "{of_hold}; {of_next}"
            );
        }
        let hold = pki.list("issuing", &[HOLD_ALICE], EARLIER);
        let (revoked, empty) = (pki.list("issuing", &["alice"], ""), pki.list("issuing", &[], ""));
        assert_eq!(rejected_after(&pki, &[&hold, &revoked, &empty]).await, ["alice"]);
    }
}

impl Pki {
    /// Starts a node that remembers its revocations in the file `REVOKED`.
    fn start(&self, resets: bool) -> Result<Node, String> {
        let node = self.load(resets)?;
        node.revocations.persist().map_err(|error| error.to_string())?;
        Ok(node)
    }

    fn load(&self, resets: bool) -> Result<Node, String> {
        let (lists, remembered) = (vec![self.path("lists.crl")], Some(self.path("REVOKED")));
        self.node_of(RevocationFiles { lists, remembered, resets, ..RevocationFiles::default() })
    }

    /// Starts and stops a node with a list in which `issuing` revokes `names`.
    fn run_with(&self, names: &[&str], options: &str) -> tls::RevocationStatus {
        self.publish(self.list("issuing", names, options));
        self.start(false).unwrap().revocations.status()
    }
}

/// Regression test: a restart with an older list admitted a revoked certificate again.
#[tokio::test]
async fn revocations_and_holds_survive_restarts_until_a_reset() {
    for is_trusted in [true, false] {
        let Some(pki) = pki_with_intermediate(is_trusted) else { return };
        let rejected =
            async |resets| pki.start(resets).unwrap().rejected(&pki, &["alice", "bob"]).await;
        pki.run_with(&[HOLD_ALICE, "bob"], "-crlexts number_255");
        pki.run_with(&[], EARLIER);
        assert_eq!(rejected(false).await, ["alice", "bob"]);
        pki.run_with(&[], "-crlexts number_256");
        assert_eq!(rejected(false).await, ["bob"]);
        assert!(rejected(true).await.is_empty());
        assert!(rejected(false).await.is_empty());
    }
}

#[tokio::test]
async fn node_saves_nothing_before_it_owns_the_file_and_keeps_what_the_previous_owner_saved() {
    let Some(pki) = pki_with_intermediate(true) else { return };
    pki.publish(pki.list("issuing", &["bob"], ""));
    let waiting = pki.load(false).unwrap();
    waiting.reload().await;
    assert!(!pki.path("REVOKED").exists());
    pki.run_with(&["alice"], "");
    waiting.revocations.persist().unwrap();
    assert_eq!(pki.run_with(&[], "").revoked, 2);
}

#[test]
fn corrupt_file_fails_the_start_until_a_reset() {
    let Some(pki) = pki_with_intermediate(true) else { return };
    pki.run_with(&["alice"], "");
    fs::write(pki.path("REVOKED"), "").unwrap();
    assert_rejected(pki.start(false).map(drop), "remembered revocations is corrupt");
    pki.start(true).unwrap();
    assert_eq!(pki.run_with(&[], "").revoked, 1);
}

#[tokio::test]
async fn full_disk_undoes_no_revocation_and_the_save_is_retried() {
    let Some(pki) = pki_with_intermediate(true) else { return };
    pki.run_with(&["alice"], "");
    let saved = fs::read(pki.path("REVOKED")).unwrap();
    std::os::unix::fs::symlink("/dev/full", pki.path("REVOKED.tmp")).unwrap();
    assert!(!pki.run_with(&["alice"], "").has_failed_save, "an unchanged set needs no space");
    pki.publish(pki.list("issuing", &["bob"], ""));
    let node = pki.start(false).unwrap();
    node.assert_warnings(&[NO_LIST, UNLISTED, "cannot save the revocations: No space left"]);
    assert_eq!(fs::read(pki.path("REVOKED")).unwrap(), saved);
    assert_eq!(node.rejected(&pki, &["alice", "bob"]).await, ["alice", "bob"]);
    // The failed save has removed the temporary file, so the next one succeeds.
    node.revocations.persist().unwrap();
    assert!(!node.revocations.status().has_failed_save);
    assert_eq!(pki.run_with(&[], "").revoked, 2);
}

#[tokio::test]
async fn checksum_depends_on_the_revocations_but_not_on_their_order_or_on_handshakes() {
    let Some(pki) = pki_with_intermediate(false) else { return };
    assert_eq!(pki.run_with(&[], "").checksum, 0);
    let of_bob = pki.run_with(&["bob"], "").checksum;
    let of_both = pki.run_with(&["alice"], "").checksum;
    let of_alice = pki.node().unwrap().revocations.status().checksum;
    assert!(of_alice != of_bob && of_alice != of_both && of_bob != of_both);
    pki.publish(pki.list("issuing", &["alice", "bob"], ""));
    let node = pki.node().unwrap();
    assert_eq!(node.revocations.status().checksum, of_both);
    node.rejected(&pki, &["alice"]).await;
    assert_eq!(node.revocations.status().checksum, of_both);
}

#[test]
fn lists_of_a_ca_that_no_client_presents_do_not_accumulate() {
    let Some(pki) = pki_with_intermediate(false) else { return };
    pki.run_with(&["alice"], "");
    let run_with_serial = |serial: u32| {
        let entry = format!("R\t400101000000Z\t200101000000Z\t{serial:X}\tunknown\t/CN=a\n");
        fs::write(pki.path("index"), entry).unwrap();
        let sign = "ca -config ca.cnf -cert issuing.crt -keyfile issuing.key -gencrl";
        pki.publish(pki.openssl(sign));
        pki.start(false).unwrap().revocations.status().revoked
    };
    // A renewal replaces its predecessor, and displaces no other list.
    assert_eq!([0x10; 10].map(run_with_serial), [2; 10]);
    assert_eq!((0x11..0x1a).map(run_with_serial).collect::<Vec<_>>(), [3, 4, 5, 6, 7, 8, 9, 9, 9]);
}
