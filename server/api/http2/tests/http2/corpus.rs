//! Runs the fuzz target on its committed corpus, and on mutations of its seeds.

use http2::ErrorCode;
use http2::fuzzing::{LARGE_DATA, RAW, http2_frames};

use crate::peer::*;

const TARGET: &str = "http2_frames";

fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let large = |stream| raw(LARGE_DATA, 0, stream, []);
    let end = |stream| raw(DATA, END_STREAM, stream, "end");
    let indexed = [POST, b"\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff"].concat();
    let calls = vec![
        raw(HEADERS, END_HEADERS, 1, indexed),
        end(1),
        raw(HEADERS, PADDED | HAS_PRIORITY, 3, b"\x01\0\0\0\x01\x10\x83\x86\0"),
        raw(CONTINUATION, END_HEADERS, 3, b"\x84\xbe"),
        raw(DATA, PADDED, 3, b"\x01ab\0"),
        raw(HEADERS, END_HEADERS | END_STREAM, 3, block(&[("a", "b")])),
        post_with(5, 0, &[("content-length", "3"), ("te", "trailers")]),
        end(5),
    ];
    let windows = [
        vec![settings(&[(1, 40), (4, 20_000), (5, 20_000)]), post(1, 0), post(3, 0), post(5, 0)],
        [1, 1, 3, 3, 5, 5, 1].map(large).into(),
        vec![window_update(1, 40_000), settings(&[(4, 100)]), window_update(0, 50_000), end(1)],
        vec![settings(&[(4, 70_000)]), end(3), large(5), end(5)],
    ];
    let resets = [
        (1..=13).step_by(2).map(|number| post(number, 0)).collect(),
        vec![reset(1, ErrorCode::CANCEL), window_update(3, 0), end(9), end(1)],
        vec![post(25, 0), post(27, 0), end(27), post(29, 0), post(31, 0), post(33, 0), end(31)],
    ];
    let control = vec![
        raw(PING, 0, 0, [1; 8]),
        raw(SETTINGS, ACK, 0, []),
        raw(PRIORITY, 0, 1, [0; 5]),
        raw(GOAWAY, 0, 0, [0; 8]),
        raw(RAW, 0, 0, post(U31_MAX, 0).encode()),
    ];
    let input = |frames: Vec<Raw>| {
        let mut input = vec![5];
        for Raw { kind, flags, stream, payload } in frames {
            let length = if kind == LARGE_DATA { 200 } else { payload.len().try_into().unwrap() };
            input.extend([kind, flags, stream.try_into().unwrap(), length]);
            input.extend(payload);
        }
        input
    };
    vec![
        ("calls", input(calls)),
        ("windows", input(windows.concat())),
        ("resets", input(resets.concat())),
        ("control", input(control)),
    ]
}

/// `HOLDFAST_REWRITE_GOLDEN=1` adds the seeds to the inputs that fuzzing has found.
#[test]
fn corpus_passes_the_checks_of_the_fuzz_target() {
    if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        std::fs::create_dir_all(support::corpus::dir(TARGET)).unwrap();
        for (name, input) in seeds() {
            std::fs::write(support::corpus::dir(TARGET).join(name), input).unwrap();
        }
    }
    support::corpus::replay(TARGET, seeds().len(), http2_frames);
}

#[test]
fn seeds_with_one_changed_byte_pass_the_checks_of_the_fuzz_target() {
    for (_, seed) in seeds() {
        for position in 0..seed.len() {
            let mut input = seed.clone();
            input[position] ^= [0x01, 0x08, 0xff][position % 3];
            http2_frames(&input);
        }
    }
}
