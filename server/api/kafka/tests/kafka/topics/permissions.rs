//! Which permission each request needs, and what a refusal reveals.

use super::admin::*;
use crate::harness::{Connection, OK, Verb, run};

/// Describes, alters in both ways, grows, trims and deletes a topic.
async fn administer(client: &mut Connection, topic: &str) -> [Answer; 6] {
    let described = configs(client, TOPIC, topic).await;
    [
        (described.error_code, described.error_message.unwrap_or_default().to_string()),
        set(client, topic, "retention.ms", "90000").await,
        replace(client, topic, &[]).await,
        grow(client, topic, 3).await,
        (trim(client, topic, 1).await.err().unwrap_or(OK), String::new()),
        (delete(client, topic).await, String::new()),
    ]
}

async fn codes(client: &mut Connection, topic: &str) -> [i16; 6] {
    administer(client, topic).await.map(|(code, _)| code)
}

#[test]
fn creating_needs_write_or_manage_on_all_partitions() {
    run(1, async |brokers| {
        for (user, verb, prefix, code) in [
            ("a", Verb::Write, "a/", OK),
            ("b", Verb::Manage, "b/", OK),
            ("c", Verb::Read, "c/", DENIED),
            ("d", Verb::Write, "d/0", DENIED),
        ] {
            brokers.add_user(user, &[(verb, prefix)]).await;
            let client = &mut brokers.client_of(user).await;
            assert_eq!(try_create(client, new_topic(user, 1, &[])).await.0, code);
        }
        assert_eq!(log_names(brokers).await, ["@topic/a", "@topic/b", "a/0", "b/0"]);
    });
}

#[test]
fn changing_needs_manage_and_nothing_else() {
    run(1, async |brokers| {
        create(&mut brokers.client(), "t", 2, &[]).await;
        append(brokers, "t/0", &["a", "b"]).await;
        append(brokers, "n", &["a", "b"]).await;
        let before = logs(brokers, "").await;
        for verb in [Verb::Read, Verb::Write] {
            brokers.add_user(verb.name(), &[(verb, "t/"), (verb, "n")]).await;
            let client = &mut brokers.client_of(verb.name()).await;
            for topic in ["t", "n"] {
                assert_eq!(
                    codes(client, topic).await,
                    [OK, DENIED, DENIED, DENIED, DENIED, DENIED]
                );
            }
        }
        assert_eq!(logs(brokers, "").await, before);

        brokers.add_user("first", &[(Verb::Manage, "t/0")]).await;
        let client = &mut brokers.client_of("first").await;
        assert_eq!(codes(client, "t").await, [OK, DENIED, DENIED, DENIED, OK, DENIED]);

        brokers.add_user("all", &[(Verb::Manage, "t/"), (Verb::Manage, "n")]).await;
        let client = &mut brokers.client_of("all").await;
        assert_eq!(codes(client, "t").await, [OK; 6]);
        assert_eq!(codes(client, "t").await, [UNKNOWN_TOPIC; 6]);
        assert_eq!(codes(client, "n").await, [OK, OK, OK, INVALID_PARTITIONS, OK, OK]);
    });
}

#[test]
fn refusal_does_not_reveal_whether_a_topic_exists() {
    run(1, async |brokers| {
        create(&mut brokers.client(), "topic", 1, &[]).await;
        append(brokers, "native", &["a"]).await;
        append(brokers, "@topic/malformed", &["rubbish"]).await;
        brokers.add_user("stranger", &[(Verb::Manage, "elsewhere")]).await;
        let (client, mut answers) = (&mut brokers.client_of("stranger").await, Vec::new());
        for topic in ["missing", "topic", "native", "malformed"] {
            let created = try_create(client, new_topic(topic, 1, &[])).await;
            answers.push([&[created], &administer(client, topic).await[..]].concat());
        }
        answers.dedup();
        assert!(answers.len() == 1 && answers[0].iter().all(|it| it.0 == DENIED), "{answers:#?}");
    });
}
