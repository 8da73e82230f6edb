//! Tests of which logs the metrics cover, and of how they name them.

use client::ClientOptions;
use protocol::LogAction;

use crate::support::{Certificates, Node, layout, run, words};

/// Regression test: with mTLS and no users, the metrics showed the names of logs to every host.
#[test]
fn names_are_hidden_if_the_client_port_has_tls() {
    let certificates = Certificates::new();
    let node = Node::of(layout(1).flags(certificates.of_node()));
    let admin = certificates.of_new_user("admin");
    for line in ["log append payroll first", "log read payroll --as auditor"] {
        run(node.client(&words(line)).args(&admin)).expect(0, &[]);
    }
    let page = node.cluster.page(1, "/metrics").unwrap();
    let [log, consumer] = [b"payroll", b"auditor"].map(|name| state::log_name_id(name));
    assert!(page.contains(&format!("{{log=\"{log}\",consumer=\"{consumer}\"}} 0")), "{page}");
    assert!(!page.contains("payroll") && !page.contains("auditor"), "{page}");
}

/// Regression test: the series of a consumer vanished behind logs with earlier names, and nothing
/// reported the limit.
#[test]
fn logs_with_consumers_come_first_and_the_others_are_counted() {
    let node = Node::start();
    // Creates a log whose consumers have all missed its messages.
    let create = |name: &str, consumers: u32| {
        node.with_client(ClientOptions::default(), async |client| {
            let log = client.log(name);
            let position = log.append(["first"]).await.unwrap().start;
            let consumers: Vec<_> = (0..consumers).map(|it| it.to_string()).collect();
            for names in consumers.chunks(50) {
                let to_first =
                    |name: &String| LogAction::Move { name: name.clone().into(), position };
                log.write(names.iter().map(to_first).collect()).await.unwrap();
            }
            log.trim(log.append(["second"]).await.unwrap().end).await.unwrap();
        });
    };
    let totals = || {
        let omitted = |has| format!("holdfast_omitted_logs{{has_consumers=\"{has}\"}}");
        let series = [omitted(true), omitted(false), "holdfast_overtaken_consumers".to_owned()];
        let page = node.cluster.page(1, "/metrics").unwrap();
        series.map(|it| {
            page.lines().find_map(|line| line.strip_prefix(&format!("{it} "))?.parse().ok())
        })
    };
    create("account", 0);
    assert_eq!(totals(), [Some(0), Some(0), Some(0)]);
    (0..10).for_each(|number| create(&format!("orders/{number}"), 999));
    assert_eq!(totals(), [Some(0), Some(1), Some(9_990)]);
    assert_eq!(
        node.cluster.metric(1, "holdfast_log_overtaken_consumers{log=\"orders/9\"}"),
        Some(999.0)
    );
    create("refunds", 1);
    create("visits", 0);
    assert_eq!(totals(), [Some(1), Some(2), Some(9_991)]);
}
