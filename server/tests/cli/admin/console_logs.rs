//! Tests of the data behind the console's Logs tab.

use client::ClientOptions;
use serde_json::{Value, json};

use super::start_with_http;
use crate::support::http::get_console;
use crate::support::words;

/// Pages backward through a log, and returns the previews of all messages, oldest first.
fn all_messages(admin: &str, log: &str) -> Vec<Value> {
    let (mut messages, mut before) = (Vec::new(), json!(0));
    loop {
        let (status, page) = get_console(admin, &format!("log?name={log}&before={before}"), "");
        assert_eq!(status, 200, "{page}");
        messages.extend_from_slice(page["messages"].as_array().unwrap());
        if page["more"] == false {
            messages.reverse();
            return messages;
        }
        before = messages.last().unwrap()["position"].clone();
    }
}

#[test]
fn logs_are_listed_in_pages_with_their_retention_and_consumers() {
    let (node, admin, _) = start_with_http();
    node.with_client(ClientOptions::default(), async |client| {
        for number in 0..101 {
            client.log(format!("a/{number:03}")).append(["1", "2", "3"]).await.unwrap();
        }
    });
    let (_, first) = get_console(&admin, "logs?prefix=a/", "");
    assert_eq!((first["logs"].as_array().unwrap().len(), &first["more"]), (100, &json!(true)));
    let last = &first["logs"][0]["last"];
    for line in [
        "log retain a/100 --age 105s",
        "log read a/000 --as slow --limit 1",
        &format!("log trim a/000 --before {last}"),
    ] {
        node.text(&words(line));
    }
    let (_, rest) = get_console(&admin, "logs?prefix=a/&after=a/099", "");
    assert_eq!(rest["logs"][0]["retention"], json!({ "age_ms": 105_000, "bytes": null }));
    assert_eq!(rest["more"], false);
    let (_, trimmed) = get_console(&admin, "log?name=a/000", "");
    let consumer = &trimmed["log"]["consumers"][0];
    assert_eq!((&consumer["lag"], &consumer["missed"]), (&json!(1), &json!(true)), "{trimmed}");
    let [message] = &all_messages(&admin, "a/000")[..] else { panic!("{trimmed}") };
    assert_eq!(message["value"], "3");
    let discarded = format!("message?log=a/000&position={}", first["logs"][0]["first"]);
    for path in ["log?name=a/", &discarded, "message?log=a/000&position=999999999"] {
        assert_eq!(get_console(&admin, path, ""), (200, Value::Null), "{path}");
    }
}

#[test]
fn messages_are_found_across_gaps_and_full_pages() {
    let (node, admin, _) = start_with_http();
    let large = format!("{}tail", "v".repeat(10 << 16));
    let positions = node.with_client(ClientOptions::default(), async |client| {
        let (log, other, mut positions) = (client.log("log"), client.log("other"), Vec::new());
        for number in 0..45 {
            let value = if number % 4 == 0 { large.clone() } else { number.to_string() };
            positions.push(log.append([value]).await.unwrap().start);
            other.append(vec!["gap"; 1 + number * number]).await.unwrap();
        }
        positions
    });
    let messages = all_messages(&admin, "log");
    let found: Vec<u64> = messages.iter().map(|it| it["position"].as_u64().unwrap()).collect();
    assert_eq!(found, positions);
    assert_eq!((&messages[0]["is_whole"], &messages[1]["value"]), (&json!(false), &json!("1")));
    let part = |position: u64| {
        get_console(&admin, &format!("message?log=log&position={position}&offset=655360"), "").1
    };
    assert_eq!(part(positions[4])["value"], "tail");
    assert_eq!(part(positions[4] + 1), Value::Null);
}
