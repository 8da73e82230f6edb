//! Tests of long transfers over a bad connection, and with credentials that expire.

use super::*;

/// The response of a server that closes the connection instead.
const CUT: String = String::new();

/// Returns the response of a working store to a request of an upload.
fn accept(request: &str) -> String {
    let is_post = request.starts_with("post");
    response(200, if is_post { "<R><UploadId>1</UploadId><ETag>1</ETag></R>" } else { "" })
}

/// Starts a server that answers the requests after the first `skipped` ones with `faults`.
fn failing_server(skipped: usize, faults: Vec<String>) -> Server {
    let mut faults = std::iter::repeat_n(None, skipped).chain(faults.into_iter().map(Some));
    Server::start(move |request| Some(faults.next().flatten().unwrap_or_else(|| accept(request))))
}

fn upload_two_parts(store: &Store) -> Result<(), Error> {
    let mut upload = store.upload("name")?;
    upload.write_all(&vec![0; PART_BYTES_MIN + 1]).map_err(|it| Error::from_io("name", it))?;
    upload.commit()
}

/// Regression: one `RequestTimeout` of any request discarded the whole upload.
#[test]
fn only_the_failed_request_of_an_upload_is_sent_again() {
    for (url, methods) in
        URLS.into_iter().zip(["post put put post", "post put put post", "put put put"])
    {
        let methods: Vec<_> = methods.split(' ').collect();
        for failed in 0..methods.len() {
            let server = failing_server(failed, vec![error(400, "RequestTimeout"), CUT]);
            upload_two_parts(&server.store(url)).unwrap();
            let expected = [&methods[..failed], &[methods[failed]; 2], &methods[failed..]].concat();
            assert_eq!(server.methods(), expected.join(" "), "{url}");
        }
    }
}

/// Regression: a part was given up after five retries, which took 3 s of a timeout of 30 s.
#[test]
fn part_is_retried_until_the_timeout() {
    let server = failing_server(2, vec![error(503, "SlowDown"); 6]);
    upload_two_parts(&server.store(URLS[0])).unwrap();

    let mut server = Server::start(|request| {
        let is_second = request.contains("partnumber=2");
        Some(if is_second { error(503, "SlowDown") } else { accept(request) })
    });
    server.options.timeout = Duration::from_secs(3);
    let error = upload_two_parts(&server.store(URLS[0])).unwrap_err();
    assert!(error.to_string().contains("SlowDown"), "{error}");
    assert!(server.methods().ends_with("put put delete"), "{}", server.methods());
}

/// Regression: a part that got no response was never sent again.
#[test]
fn part_that_times_out_is_sent_again() {
    let mut hangs = true;
    let mut server = Server::start(move |request| {
        let is_lost = request.contains("partnumber=2") && std::mem::take(&mut hangs);
        (!is_lost).then(|| accept(request))
    });
    server.options.timeout = Duration::from_secs(3);
    upload_two_parts(&server.store(URLS[0])).unwrap();
    assert_eq!(server.methods(), "post put put put post");
}

/// Regression: after a lost response, Azure rejected the repeated completion, and a stored backup
/// was reported as failed.
#[test]
fn repeated_completion_in_azure_is_compared_with_the_object() {
    for (stored, is_same) in [("\0", true), ("b", false)] {
        let mut lost = Some(CUT);
        let server = Server::start(move |request| {
            Some(if request.contains("comp=blocklist") {
                lost.take().unwrap_or_else(|| error(400, "InvalidBlockList"))
            } else if request.starts_with("get") {
                response(200, &stored.repeat(PART_BYTES_MIN + 1))
            } else {
                accept(request)
            })
        });
        assert_eq!(upload_two_parts(&server.store(URLS[2])).is_ok(), is_same);
        assert_eq!(server.methods(), "put put put put get");
    }
}

/// Regression: the parts, the completion and the abort used the credentials of the upload's start.
#[test]
fn every_request_of_an_upload_uses_renewed_credentials() {
    let keys = |id| format!("[default]\naws_access_key_id={id}\naws_secret_access_key=s\n");
    for expiring in ["partnumber=1", "partnumber=2", "post /bucket/root/name?uploadid", "delete"] {
        let (file, variable) = credentials_file(&keys("old"));
        let mut refusals = 0;
        let server = Server::start(move |request| {
            if request.contains("credential=old/") && (refusals > 0 || request.contains(expiring)) {
                refusals += 1;
                // The file is renewed a little late.
                if refusals == 2 {
                    std::fs::write(&file, keys("new")).unwrap();
                }
                return Some(error(400, "ExpiredToken"));
            }
            let must_fail = expiring == "delete" && request.contains("partnumber=2");
            Some(if must_fail { error(400, "InvalidArgument") } else { accept(request) })
        });
        let uploaded = upload_two_parts(&open(URLS[0], &server.options, &variable).unwrap());
        assert_eq!(uploaded.is_ok(), expiring != "delete", "{expiring}: {uploaded:?}");
        let last = server.requests.lock().unwrap().pop().unwrap();
        assert!(last.contains("credential=new/"), "{expiring}: {last}");
    }
}

/// Regression: the size of the parts ignored that of the object, and the store's limit on parts.
#[test]
fn part_size_follows_from_the_reservation_and_the_limit_of_the_store() {
    for (has_few_parts, part_bytes) in [(false, 16 << 20), (true, 20 << 20)] {
        let server = Server::start(move |request| {
            let is_refused = has_few_parts && request.contains("partnumber=10000");
            Some(if is_refused { error(400, "InvalidArgument") } else { accept(request) })
        });
        let mut upload = server.store(URLS[0]).upload("name").unwrap();
        upload.reserve(800 * (20 << 20)).unwrap();
        assert_eq!(server.methods(), "post put delete");
        upload.write_all(&vec![0; 21 << 20]).unwrap();
        let request = server.requests.lock().unwrap().pop().unwrap();
        let length = request.lines().find_map(|line| line.strip_prefix("content-length: "));
        assert_eq!(length.unwrap().parse::<u64>().unwrap() >> 20 << 20, part_bytes);

        let reserved = server.store(URLS[0]).upload("name").unwrap().reserve(6 << 40);
        assert_eq!(matches!(reserved, Err(Error::TooLarge { .. })), has_few_parts);
    }
}

/// Regression: a download failed if the request that resumed it failed too.
#[test]
fn download_resumes_through_repeated_failures() {
    let rest = format!("{}Content-Range: bytes 5-9/10\r\n\r\n", head(206, 5));
    for url in URLS {
        let (first, last) = (format!("{}\r\nfirst", head(200, 10)), format!("{rest} half"));
        let stalled = error(400, "RequestTimeout");
        let mut responses = [first, stalled.clone(), stalled, rest.clone(), CUT, last].into_iter();
        let server = Server::start(move |_| responses.next());
        assert_eq!(read(server.store(url).get("name")).unwrap(), b"first half");
    }
}

#[test]
fn download_of_a_replaced_object_fails_without_retries() {
    let mut first = Some(format!("{}\r\nfirst", head(200, 10)));
    let server = Server::start(move |request| {
        let replaced = format!("{}Content-Range: bytes 5-9/10\r\n\r\nother", head(206, 5));
        let is_conditional = request.contains("if-match: \"1\"");
        first.take().or(Some(if is_conditional {
            error(412, "PreconditionFailed")
        } else {
            replaced
        }))
    });
    assert!(read(server.store(URLS[0]).get("name")).unwrap_err().is_transient());
    assert_eq!(server.methods(), "get get");
}

/// Regression: one failed page discarded a whole listing.
#[test]
fn listing_repeats_only_the_failed_page() {
    let page = |name: &str, next: &str| {
        let time = "<LastModified>2024-01-01T00:00:00Z</LastModified>";
        let entry = format!("<Contents><Key>root/{name}</Key><Size>1</Size>{time}</Contents>");
        response(200, &format!("<R>{entry}{next}</R>"))
    };
    let first = page("a", "<NextContinuationToken>next</NextContinuationToken>");
    let server = failing_server(0, vec![first, error(400, "RequestTimeout"), page("b", "")]);
    let names = server.store(URLS[0]).list("").unwrap().into_iter().map(|entry| entry.name);
    assert_eq!(names.collect::<Vec<_>>(), ["a", "b"]);
    let last = server.requests.lock().unwrap().pop().unwrap();
    assert!(last.contains("continuation-token=next") && last.contains("prefix=root%2f"), "{last}");
}

/// Regression: an object in an archive tier was reported as a problem of the credentials.
#[test]
fn archived_object_is_reported_with_its_tier() {
    let s3 = "<Error><Code>InvalidObjectState</Code><StorageClass>GLACIER</StorageClass></Error>";
    for (url, answer, tier) in
        [(URLS[0], response(403, s3), "GLACIER"), (URLS[2], error(409, "BlobArchived"), "Archive")]
    {
        let server = Server::start(move |_| Some(answer.clone()));
        let error = read(server.store(url).get("name")).unwrap_err();
        assert!(error.to_string().contains(&format!("archive tier ({tier})")), "{error}");
        assert!(error.hint().unwrap().contains("lifecycle"));
        assert!(!error.is_transient() && !error.is_damage());
    }
}

/// Regression: a backup replaced an object that another writer had created during its upload.
#[test]
fn new_upload_does_not_replace_an_object_that_has_appeared() {
    for (bytes, exists, methods) in [
        (2, false, "put"),
        (2, true, "put get"),
        (PART_BYTES_MIN + 1, false, "post put put head post"),
        (PART_BYTES_MIN + 1, true, "post put put head delete"),
    ] {
        let server = Server::start(move |request| {
            Some(match exists {
                true if request.contains("if-none-match") => error(412, "PreconditionFailed"),
                false if request.starts_with("head") => response(404, ""),
                true | false => accept(request),
            })
        });
        let mut upload = server.store(URLS[0]).upload("name").unwrap();
        upload.write_all(&vec![0; bytes]).unwrap();
        let result = upload.commit_new();
        assert!(
            if exists { matches!(result, Err(Error::Conflict { .. })) } else { result.is_ok() },
            "{result:?}"
        );
        assert_eq!(server.methods(), methods);
    }
}

#[test]
fn cancelled_upload_stops_waiting_and_deletes_its_parts() {
    let (hangs, hanging) = std::sync::mpsc::channel();
    let server = Server::start(move |request| {
        if request.contains("partnumber=2") {
            hangs.send(()).ok().and(None)
        } else {
            Some(accept(request))
        }
    });
    let store = server.store(URLS[0]);
    let result = thread::scope(|scope| {
        let upload = scope.spawn(|| upload_two_parts(&store));
        hanging.recv().unwrap();
        store.cancel();
        upload.join().unwrap()
    });
    assert!(matches!(result, Err(Error::Cancelled { .. })), "{result:?}");
    assert_eq!(server.methods(), "post put put delete");
}
