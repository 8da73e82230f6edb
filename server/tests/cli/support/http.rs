//! Requests to the ports that speak HTTP or other text protocols.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use base64ct::{Base64, Encoding};
use kit::wait;
use serde_json::Value;

/// Sends a GET request, and returns the status code and the body.
pub(crate) fn get(address: &str, path: &str) -> (u16, String) {
    kit::http::get(address, path).unwrap()
}

/// Sends a POST request, and returns the status code and the body.
pub(crate) fn post(address: &str, path: &str, body: &str) -> (u16, String) {
    kit::http::exchange(address, &post_request(path, body)).unwrap()
}

/// A POST request after whose response the server closes the connection.
pub(crate) fn post_request(path: &str, body: &str) -> String {
    format!("POST {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

/// Requests a path of the console's API, and returns the status code and the JSON body. `login` is
/// `USER:PASSWORD`, or empty for an anonymous request.
pub(crate) fn get_console(address: &str, path: &str, login: &str) -> (u16, Value) {
    let basic = format!("Authorization: Basic {}\r\n", Base64::encode_string(login.as_bytes()));
    let header = if login.is_empty() { "" } else { &basic };
    let request = format!("GET /console/{path} HTTP/1.1\r\nHost: {address}\r\n{header}\r\n");
    let (status, text) = kit::http::exchange(address, &request).unwrap();
    (status, serde_json::from_str(&text).expect(&text))
}

/// Opens a connection, and writes `request` to it.
pub(crate) fn send(address: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(wait::TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

/// Returns what the server sends before it closes or resets the connection.
pub(crate) fn read_to_end(mut stream: TcpStream) -> String {
    let mut response = Vec::new();
    let ended = stream.read_to_end(&mut response).map_err(|error| error.kind());
    assert_ne!(ended, Err(ErrorKind::WouldBlock), "the server did not close {stream:?}");
    String::from_utf8_lossy(&response).into_owned()
}
