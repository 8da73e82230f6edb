//! The permissions of logs.

use super::start;
use crate::support::words;

/// Regression test: the permission that a producer needs also let it trim and delete its log.
#[test]
fn only_manage_allows_discarding_messages() {
    let node = start();
    node.add_user("shop", "shop");
    let [root, shop] = ["root", "shop"].map(|user| {
        let node = &node;
        move |line: &str| node.run_as(user, &words(line))
    });
    root("role grant shop read,write --name orders").expect(0, &[]);
    shop("log append orders first").expect(0, &[]);
    shop("can-i manage --name orders").expect(4, &[]);
    root("can-i manage --name orders").expect(0, &[]);
    shop("log retain orders --age 1s").expect(1, &["`manage` permission"]);

    root("role grant shop manage --prefix ord").expect(0, &[]);
    assert!(root("role show shop").text().contains("manage keys with prefix ord"));
    shop("can-i manage --name orders").expect(0, &[]);
    shop("can-i manage --name other").expect(4, &[]);
    shop("can-i manage --name ordinary").expect(0, &[]);
    assert!(shop("log read orders").text().contains("first"));
    assert!(!root("log list").text().contains("ordinary"));
    shop("log retain orders --age 1h").expect(0, &[]);

    root("role revoke shop manage --prefix ord").expect(0, &[]);
    shop("can-i manage --name orders").expect(4, &[]);
    shop("can-i manage --all").expect(2, &["one log at a time"]);
    root("role grant shop manage --locks --all").expect(2, &["does not apply to locks"]);
}
