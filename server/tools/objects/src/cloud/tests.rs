//! Tests of the cloud store against a scripted HTTP server on loopback. The `backup-stores` suite of
//! `scripts/interop` uses real servers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;

use super::parts::PART_BYTES_MIN;
use super::*;
use crate::location::{Kind, Location};
use crate::store::Store;
use crate::store::tests::read;

mod transfers;

/// Static credentials for all three providers.
const CREDENTIALS: &str = "AWS_ACCESS_KEY_ID=id AWS_SECRET_ACCESS_KEY=secret GOOGLE_BEARER_TOKEN=t \
    AZURE_STORAGE_ACCOUNT_NAME=account AZURE_STORAGE_ACCOUNT_KEY=c2VjcmV0";
const URLS: [&str; 3] = ["s3://bucket/root", "gs://bucket/root", "az://bucket/root"];

/// A server that answers each request with the result of a function, and closes the connection.
struct Server {
    options: Options,
    /// The request line and the headers of each request, in lower case.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// If `answer` returns `None`, the server leaves the connection open without a response.
    fn start(mut answer: impl FnMut(&str) -> Option<String> + Send + 'static) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let options = Options {
            endpoint: Some(format!("http://{}", listener.local_addr().unwrap())),
            allow_http: true,
            timeout: Duration::from_mins(2),
            ..Options::default()
        };
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        thread::spawn(move || {
            let mut hanging = Vec::new();
            for mut stream in listener.incoming().flatten() {
                let request = read_request(&stream);
                log.lock().unwrap().push(request.clone());
                match answer(&request) {
                    Some(response) => drop(stream.write_all(response.as_bytes())),
                    None => hanging.push(stream),
                }
            }
        });
        Server { options, requests }
    }

    fn store(&self, url: &str) -> Store {
        open(url, &self.options, CREDENTIALS).unwrap()
    }

    fn methods(&self) -> String {
        let requests = self.requests.lock().unwrap();
        requests.iter().filter_map(|it| it.split(' ').next()).collect::<Vec<_>>().join(" ")
    }
}

fn read_request(stream: &TcpStream) -> String {
    let (mut stream, mut head) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut head).is_ok_and(|bytes| bytes > 2) {}
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    std::io::copy(&mut stream.take(length.unwrap_or(0)), &mut std::io::sink()).ok();
    head
}

fn head(status: u16, bytes: usize) -> String {
    format!(
        "HTTP/1.1 {status} X\r\nContent-Length: {bytes}\r\nConnection: close\r\nETag: \"1\"\r\n\
         Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n"
    )
}

fn response(status: u16, body: &str) -> String {
    format!("{}\r\n{body}", head(status, body.len()))
}

fn error(status: u16, code: &str) -> String {
    response(status, &format!("<Error><Code>{code}</Code><Message>Why.</Message></Error>"))
}

/// Opens a store in an environment of `NAME=value` words. Opening sends no request.
fn open(url: &str, options: &Options, variables: &str) -> Result<Store, Error> {
    let Location(Kind::Bucket(bucket)) = url.parse().unwrap() else { panic!("{url}") };
    let variables = variables.split(' ').filter_map(|variable| variable.split_once('='));
    let env = Environment::new(variables.map(|(name, value)| (name.into(), value.into())));
    Cloud::open_in(&bucket, options, &env).map(Store::new)
}

#[test]
fn metadata_service_is_never_chosen_without_the_option() {
    let azure = "AZURE_STORAGE_ACCOUNT_NAME=account";
    for (url, variables) in [
        ("s3://b", ""),
        ("s3://b", "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY=\n"),
        ("s3://b", "AWS_SESSION_TOKEN=t AWS_ROLE_ARN=role"),
        ("s3://b", "AWS_WEB_IDENTITY_TOKEN_FILE=/token"),
        ("s3://b", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI=/task"),
        ("s3://b", "AWS_PROFILE=other HOME=/nonexistent"),
        ("gs://b", "HOME=/nonexistent GOOGLE_APPLICATION_CREDENTIALS="),
        ("az://b", azure),
        ("az://b", &format!("{azure} AZURE_CLIENT_ID=id AZURE_TENANT_ID=tenant")),
        ("az://b", &format!("{azure} AZURE_CLIENT_ID=id AZURE_CLIENT_SECRET=secret")),
        ("az://b", &format!("{azure} AZURE_USE_AZURE_CLI=false AZURE_STORAGE_USE_EMULATOR=0")),
        ("az://b", &format!("{CREDENTIALS} AZURE_CREDENTIAL_TYPE=managed_identity")),
    ] {
        let error = open(url, &Options::default(), variables).unwrap_err();
        assert!(matches!(error, Error::NoCredentials { .. }), "{variables}: {error}");
        assert!(error.hint().unwrap().contains("--instance-credentials"));
    }
}

#[test]
fn aws_profile_is_read_from_the_credentials_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = "\u{feff}[default]\r\naws_access_key_id = first\r\naws_secret_access_key = s\r\n\
        [backup] # nightly\r\n# aws_access_key_id = old\r\naws_access_key_id=second\r\n\
        aws_secret_access_key=s\r\n";
    std::fs::write(&file, text).unwrap();
    let server = Server::start(|_| Some(response(204, "")));
    let open = |profile: &str| {
        let variables = format!("AWS_SHARED_CREDENTIALS_FILE={} {profile}", file.path().display());
        open(URLS[0], &server.options, &variables)
    };
    for (profile, key) in [("", "credential=first/"), ("AWS_PROFILE=backup", "credential=second/")]
    {
        open(profile).unwrap().delete("name").unwrap();
        assert!(server.requests.lock().unwrap().pop().unwrap().contains(key));
    }
    assert!(matches!(open("AWS_PROFILE=missing"), Err(Error::NoCredentials { .. })));
}

#[test]
fn invalid_settings_are_rejected_before_any_request() {
    let problem = |url, options: Options, variables: &str| {
        open(url, &options, &format!("{CREDENTIALS} {variables}")).unwrap_err().to_string()
    };
    let endpoint = |it: &str| Options { endpoint: Some(it.to_owned()), ..Options::default() };
    for url in URLS {
        assert!(problem(url, endpoint("http://127.0.0.1:9"), "").contains("does not use TLS"));
        for invalid in ["127.0.0.1:9", "ftp://a", "https://a b", "https://a:99999", "https://"] {
            assert!(problem(url, endpoint(invalid), "").contains("not a valid URL"), "{invalid}");
        }
        for secret in ["https://id:hunter2@a:9000", "https://a/?sig=hunter2", "id:hunter2@a"] {
            let message = problem(url, endpoint(secret), "");
            assert!(message.contains("credentials") && !message.contains("hunter2"), "{message}");
        }
        let options = Options { ca_file: Some("/dev/null".into()), ..Options::default() };
        assert!(problem(url, options, "").contains("no valid PEM certificate"));
    }
    assert!(problem(URLS[0], Options::default(), "AWS_REGION=a/b").contains("not a valid region"));
    let message = problem(URLS[0], Options::default(), "AWS_SESSION_TOKEN=top\nsecret");
    assert!(message.contains("session token") && !message.contains("secret"), "{message}");
}

#[test]
fn errors_name_their_cause_for_every_provider_and_request() {
    for (status, code, expected) in [
        (403, "SignatureDoesNotMatch", "denied access: SignatureDoesNotMatch: Why. (HTTP 403)"),
        (404, "NoSuchBucket", "the bucket does not exist"),
        (404, "ContainerNotFound", "the bucket does not exist"),
        (400, "InvalidArgument", "rejected the request: InvalidArgument"),
    ] {
        let server = Server::start(move |_| Some(error(status, code)));
        for store in URLS.map(|url| server.store(url)) {
            for error in [
                store.list("").unwrap_err(),
                store.folders("").unwrap_err(),
                store.put("name", b"").unwrap_err(),
                store.upload("name").unwrap().commit().unwrap_err(),
                store.delete("name").unwrap_err(),
            ] {
                assert!(error.to_string().contains(expected) && !error.is_transient(), "{error}");
            }
        }
    }
}

#[test]
fn store_that_hangs_times_out() {
    let mut server = Server::start(|_| None);
    server.options.timeout = Duration::from_millis(50);
    let store = server.store(URLS[0]);
    assert!(matches!(store.list(""), Err(Error::Timeout { .. })));
    assert!(matches!(store.put("name", b""), Err(Error::Timeout { .. })));
    assert!(matches!(store.upload("name").unwrap().commit(), Err(Error::Timeout { .. })));
}

#[test]
fn server_error_is_retried() {
    let mut responses = [error(503, "SlowDown"), response(200, "data")].into_iter();
    let server = Server::start(move |_| responses.next());
    assert_eq!(read(server.store(URLS[0]).get("name")).unwrap(), b"data");
}

#[test]
fn put_compares_with_the_object_that_won_a_race() {
    for (winner, is_same) in [("same", true), ("else", false)] {
        let responses = [error(404, "NoSuchKey"), error(412, "Failed"), response(200, winner)];
        let mut responses = responses.into_iter();
        let server = Server::start(move |_| responses.next());
        let put = server.store(URLS[0]).put("name", b"same");
        assert!(if is_same { put.is_ok() } else { matches!(put, Err(Error::Conflict { .. })) });
    }
}

#[test]
fn put_works_without_conditional_writes() {
    let server = Server::start(|request| {
        Some(match request {
            _ if request.starts_with("get") => error(404, "NoSuchKey"),
            _ if request.contains("if-none-match:") => error(400, "NotImplemented"),
            _ => response(200, ""),
        })
    });
    let store = server.store(URLS[0]);
    store.put("first", b"").unwrap();
    store.put("second", b"").unwrap();
    assert_eq!(server.methods(), "get put put get put");
}

#[test]
fn download_resumes_after_a_stall() {
    // The server sends half of the object on each connection, and keeps the first one open.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = Some(format!("http://{}", listener.local_addr().unwrap()));
    let server = thread::spawn(move || {
        let mut first = listener.accept().unwrap().0;
        read_request(&first);
        write!(first, "{}\r\nfirst", head(200, 10)).unwrap();
        let mut second = listener.accept().unwrap().0;
        let request = read_request(&second);
        write!(second, "{}Content-Range: bytes 5-9/10\r\n\r\n half", head(206, 5)).unwrap();
        request
    });
    let timeout = Duration::from_secs(3);
    let options = Options { endpoint, allow_http: true, timeout, ..Options::default() };
    let store = open(URLS[0], &options, CREDENTIALS).unwrap();
    assert_eq!(read(store.get("name")).unwrap(), b"first half");
    let request = server.join().unwrap();
    assert!(request.contains("range: bytes=5-") && request.contains("if-match: \"1\""));
}

#[test]
fn prefetch_keeps_the_order_and_stays_a_few_objects_ahead() {
    let server = Server::start(|request| Some(response(200, request.split(' ').nth(1)?)));
    let names = (0..30).map(|number| number.to_string()).collect();
    for (number, download) in server.store(URLS[0]).get_all(names).enumerate() {
        assert_eq!(read(download).unwrap(), format!("/bucket/root/{number}").as_bytes());
        assert!(server.requests.lock().unwrap().len() <= number + 8);
    }
    assert_eq!(server.requests.lock().unwrap().len(), 30);
}

/// The test runs in a task, as `backup save` does.
#[tokio::test]
async fn upload_with_a_failed_part_is_aborted() {
    let server = Server::start(|request| {
        Some(match request.split(' ').next()? {
            "post" => response(200, "<Result><UploadId>1</UploadId></Result>"),
            "put" => error(403, "AccessDenied"),
            _ => response(204, ""),
        })
    });
    let mut upload = server.store(URLS[0]).upload("name").unwrap();
    let error = upload.write_all(&vec![0; PART_BYTES_MIN + 1]).unwrap_err();
    assert!(matches!(Error::find(&error), Some(Error::Denied { .. })));
    assert!(upload.commit().is_err());
    assert_eq!(server.methods(), "post put put delete");
}

fn credentials_file(text: &str) -> (tempfile::NamedTempFile, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    let variable = format!("AWS_SHARED_CREDENTIALS_FILE={}", file.path().display());
    (file, variable)
}

/// Regression: uploads to a bucket with Object Lock failed, because they had no checksum.
#[test]
fn upload_gets_a_checksum_if_the_bucket_requires_one() {
    let server = Server::start(|request| {
        Some(match request.split(' ').next()? {
            "get" => error(404, "NoSuchKey"),
            "post" => response(200, "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>"),
            "put" if !request.contains("x-amz-checksum-sha256:") => response(
                400,
                "<Error><Code>InvalidRequest</Code><Message>Content-MD5 OR x-amz-checksum- HTTP \
                 header is required</Message></Error>",
            ),
            _ => response(200, ""),
        })
    });
    let store = server.store(URLS[0]);
    store.put("first", b"data").unwrap();
    store.put("second", b"data").unwrap();
    assert_eq!(server.methods(), "get put put get put");
    let mut upload = server.store(URLS[0]).upload("large").unwrap();
    upload.write_all(&vec![0; PART_BYTES_MIN + 1]).unwrap();
    upload.commit().unwrap();
    assert!(server.methods().ends_with("post put delete post put put post"));
}

/// Regression: a backup agent kept its expired keys, although the file had been renewed.
#[test]
fn credentials_file_is_read_again_after_a_refusal() {
    let keys = |id| format!("[default]\naws_access_key_id={id}\naws_secret_access_key=s\n");
    let (file, variable) = credentials_file(&keys("old"));
    let server = Server::start(|request| {
        let is_valid = request.contains("credential=new/");
        Some(if is_valid { response(204, "") } else { error(403, "InvalidAccessKeyId") })
    });
    let store = open(URLS[0], &server.options, &variable).unwrap();
    assert!(matches!(store.delete("name"), Err(Error::Denied { .. })));
    // PowerShell's `>` writes UTF-16 with a byte order mark.
    let text = format!("\u{feff}{}", keys("new").replace('\n', "\r\n"));
    std::fs::write(&file, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>())
        .unwrap();
    store.delete("name").unwrap();
}

/// Regression: only the keys of a profile were read, and its other settings were ignored silently.
#[test]
fn aws_profile_supplies_the_region_and_the_endpoint_or_names_what_is_unsupported() {
    let (_keys, variable) = credentials_file("[b]\naws_access_key_id=i\naws_secret_access_key=s\n");
    let config = tempfile::NamedTempFile::new().unwrap();
    let variables = format!("{variable} AWS_CONFIG_FILE={}", config.path().display());
    let text = "[default]\nregion=other\n[profile b]\nregion = eu-west-3\ns3 =\n  region = nested\n\
        endpoint_url = http://127.0.0.1:9\n[profile sso]\nsso_session = company\n";
    std::fs::write(&config, text).unwrap();
    let server = Server::start(|_| Some(response(204, "")));
    for (more, region) in [("", "/eu-west-3/s3/"), ("AWS_DEFAULT_REGION=here", "/here/s3/")] {
        let variables = format!("{variables} AWS_PROFILE=b {more}");
        open(URLS[0], &server.options, &variables).unwrap().delete("name").unwrap();
        assert!(server.requests.lock().unwrap().pop().unwrap().contains(region), "{region}");
    }
    for (profile, problem) in [("b", "does not use TLS"), ("sso", "`sso_session`")] {
        let variables = format!("{variables} AWS_PROFILE={profile}");
        let error = open(URLS[0], &Options::default(), &variables).unwrap_err();
        assert!(error.to_string().contains(problem), "{error}");
    }
}

/// Regression: with `--instance-credentials`, the instance's role replaced that of the profile.
#[test]
fn aws_profile_with_a_role_is_refused_even_with_instance_credentials() {
    let (_file, variable) = credentials_file("[default]\nrole_arn = backup\n");
    let options = Options { instance_credentials: true, ..Options::default() };
    let error = open(URLS[0], &options, &variable).unwrap_err();
    assert!(error.to_string().contains("`role_arn`"), "{error}");
}

/// Regression: a forbidden delete counted as an outage, because its status is inside the response.
#[test]
fn azure_delete_is_classified_by_its_status_within_the_batch() {
    for (status, expected) in [(403, "denied access"), (409, "rejected"), (503, "unavailable")] {
        let body = format!(
            "--b\r\nContent-Type: application/http\r\nContent-ID: 0\r\n\r\n\
             HTTP/1.1 {status} Why\r\nContent-Length: 0\r\n\r\n\r\n--b--\r\n"
        );
        let kind = "Content-Type: multipart/mixed; boundary=b";
        let server =
            Server::start(move |_| Some(format!("{}{kind}\r\n\r\n{body}", head(202, body.len()))));
        let error = server.store(URLS[2]).delete("name").unwrap_err();
        let text = error.to_string();
        assert!(text.contains(expected) && text.contains("Why"), "{text}");
        assert_eq!(error.is_transient(), status == 503, "{text}");
    }
}

/// Regression: a connection string gave "no credentials were found".
#[test]
fn azure_connection_string_supplies_the_account_the_key_and_the_endpoint() {
    let server = Server::start(|_| Some(response(202, "")));
    let variable = format!(
        "AZURE_STORAGE_CONNECTION_STRING=AccountName=mine;AccountKey=c2VjcmV0cw==;BlobEndpoint={};",
        server.options.endpoint.as_ref().unwrap()
    );
    let options = Options { endpoint: None, ..server.options.clone() };
    open(URLS[2], &options, &variable).unwrap().upload("name").unwrap().commit().unwrap();
    assert!(server.requests.lock().unwrap()[0].contains("sharedkey mine:"));
}

/// Regression: an upload on a slow link timed out while its bytes were flowing.
#[test]
fn slow_upload_continues_while_the_store_responds() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = Some(format!("http://{}", listener.local_addr().unwrap()));
    thread::spawn(move || {
        let mut upload = listener.accept().unwrap().0;
        read_request(&upload);
        // The next request arrives only after the timeout has passed.
        let mut probe = listener.accept().unwrap().0;
        read_request(&probe);
        probe.write_all(response(404, "").as_bytes()).unwrap();
        upload.write_all(response(200, "").as_bytes()).unwrap();
    });
    let timeout = Duration::from_secs(3);
    let options = Options { endpoint, allow_http: true, timeout, ..Options::default() };
    let mut upload = open(URLS[0], &options, CREDENTIALS).unwrap().upload("name").unwrap();
    upload.write_all(&vec![0; 1_000_000]).unwrap();
    upload.commit().unwrap();
}

/// Regression: one object with a doubled slash in its name failed every listing.
#[test]
fn listing_ignores_names_that_are_not_paths() {
    let server = Server::start(|request| {
        let is_azure = request.contains("comp=list");
        let entry = |name: &str| match (is_azure, name.ends_with('/')) {
            (false, true) => format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>"),
            (false, false) => format!(
                "<Contents><Key>{name}</Key><Size>1</Size>\
                 <LastModified>2024-01-01T00:00:00Z</LastModified></Contents>"
            ),
            (true, true) => format!("<BlobPrefix><Name>{name}</Name></BlobPrefix>"),
            (true, false) => format!(
                "<Blob><Name>{name}</Name><Properties><Content-Length>1</Content-Length>\
                 <Last-Modified>Mon, 01 Jan 2024 00:00:00 GMT</Last-Modified>\
                 <Content-Type>a/b</Content-Type></Properties></Blob>"
            ),
        };
        let names = ["root//x", "root/a&#39;", "root/../x", "root/&#x9;", "root//", "root/b/"];
        let entries = names.map(entry).concat();
        let entries = if is_azure { format!("<Blobs>{entries}</Blobs>") } else { entries };
        Some(response(200, &format!("<Result>{entries}</Result>")))
    });
    for store in URLS.map(|url| server.store(url)) {
        assert_eq!(store.folders("").unwrap(), ["b"]);
        assert_eq!(store.list("").unwrap(), [Entry { name: "a'".to_owned(), bytes: 1 }]);
    }
}

/// Regression: a stored backup was reported as failed, because the repeated request to complete it
/// found no upload.
#[test]
fn upload_whose_completion_was_not_confirmed_is_compared_with_the_object() {
    for (stored, is_same) in [("a", true), ("b", false)] {
        let server = Server::start(move |request| {
            Some(match request.split(' ').next()? {
                "post" if request.contains("uploadid=") => error(404, "NoSuchUpload"),
                "post" => response(200, "<Result><UploadId>1</UploadId></Result>"),
                "get" => response(200, &stored.repeat(PART_BYTES_MIN + 1)),
                _ => response(200, ""),
            })
        });
        let mut upload = server.store(URLS[0]).upload("name").unwrap();
        upload.write_all(&vec![b'a'; PART_BYTES_MIN + 1]).unwrap();
        assert_eq!(upload.commit().is_ok(), is_same);
    }
}
