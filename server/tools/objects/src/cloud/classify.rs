//! Finds the cause of an `object_store` error.
//!
//! The crate does not export the type that holds the HTTP status and body, and reports all failed
//! listings alike. So this module reads both from the message. The tests with a mock server fail if
//! an upgrade changes that message.

use std::iter;

use crate::error::Error;

const STATUS_MARKER: &str = "non-2xx status code: ";
/// The most characters of a server's response that an error repeats.
const DETAIL_CHARS_MAX: usize = 300;

const REGION_HINT: &str = "set the bucket's region with --store-region or AWS_REGION";
pub(super) const CA_HINT: &str =
    "pass the store's CA certificate with --store-ca-file, or install the system's CA certificates";

/// Converts the error of a request for `url`.
pub(super) fn error(url: String, error: &object_store::Error) -> Error {
    let (text, cause) = (error.to_string(), root_cause(error));
    let text = batch_response(&text).unwrap_or(text);
    let Some((status, response)) = response(&text) else {
        let (problem, hint) = if text.contains("redirect without LOCATION") {
            ("the bucket is in another region".to_owned(), Some(REGION_HINT))
        } else if cause.contains("certificate") {
            (format!("cannot verify the store's TLS certificate: {cause}"), Some(CA_HINT))
        } else if matches!(error, object_store::Error::NotFound { .. }) {
            return Error::NotFound { url };
        } else {
            return Error::Unavailable { url, detail: cause };
        };
        return Error::Configuration { url, problem, hint };
    };
    let code = element(response, "Code");
    let detail = printable(&match (code, element(response, "Message")) {
        (Some(code), Some(message)) => format!("{code}: {message} (HTTP {status})"),
        (Some(code), None) => format!("{code} (HTTP {status})"),
        (None, _) => format!("HTTP {}", response.trim_end_matches([':', ' '])),
    });
    match (status, code.unwrap_or_default()) {
        (_, "NoSuchBucket" | "ContainerNotFound") => Error::NoBucket { url },
        (_, "AuthorizationHeaderMalformed" | "PermanentRedirect") => {
            Error::Configuration { url, problem: detail, hint: Some(REGION_HINT) }
        }
        (_, "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated") => {
            let tier = element(response, "AccessTier").or(element(response, "StorageClass"));
            Error::Archived { url, tier: printable(tier.unwrap_or("Archive")) }
        }
        (401 | 403, _) | (_, "ExpiredToken" | "TokenRefreshRequired" | "InvalidToken") => {
            Error::Denied { url, detail }
        }
        // Azure no longer knows the blocks of an upload that it has completed.
        (412, _) | (_, "NoSuchUpload" | "InvalidBlockList") => Error::Interrupted { url, detail },
        (408 | 429 | 500.., _) | (_, "RequestTimeout" | "IncompleteBody") => {
            Error::Unavailable { url, detail }
        }
        (404, _) if matches!(error, object_store::Error::NotFound { .. }) => {
            Error::NotFound { url }
        }
        _ => Error::Rejected { url, detail },
    }
}

/// Returns true if the store does not implement a feature that the request used.
pub(super) fn is_not_implemented(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotImplemented { .. })
        || response(&error.to_string()).is_some_and(|(status, response)| {
            status == 501 || element(response, "Code") == Some("NotImplemented")
        })
}

/// Returns true if the store has rejected an upload for lack of a checksum, as S3 does in a bucket
/// with Object Lock.
pub(super) fn lacks_checksum(error: &Error) -> bool {
    let Error::Rejected { detail, .. } = error else { return false };
    let detail = detail.to_ascii_lowercase();
    ["content-md5", "contentmd5", "x-amz-checksum"].iter().any(|name| detail.contains(name))
}

/// Returns true if the store has rejected a token that was valid, and that may be renewed soon.
pub(super) fn is_expired(error: &Error) -> bool {
    let Error::Denied { detail, .. } = error else { return false };
    ["ExpiredToken", "TokenRefreshRequired"].iter().any(|code| detail.starts_with(code))
}

/// Returns the message of the innermost error, such as `Connection refused`.
pub(super) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let innermost = iter::successors(Some(error), |error| error.source()).last();
    printable(&innermost.unwrap_or(error).to_string())
}

/// Returns the HTTP status in an error message, and the rest of the message from the status on.
fn response(text: &str) -> Option<(u16, &str)> {
    let (_, response) = text.split_once(STATUS_MARKER)?;
    Some((response.get(..3)?.parse().ok()?, response))
}

/// Rewrites the error of one part of an Azure batch request like that of a whole request. Azure
/// deletes objects in batches, which succeed even if their parts fail.
fn batch_response(text: &str) -> Option<String> {
    let (_, part) = text.split_once("Bulk delete request ")?;
    let (before, status) = part.strip_suffix(')')?.rsplit_once(" (code: ")?;
    Some(format!("{STATUS_MARKER}{status} {}", before.rsplit_once(": ")?.1))
}

/// Returns the text of the first XML element with this name.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}

/// Shortens text from a server to one line without control characters.
fn printable(text: &str) -> String {
    text.chars().take(DETAIL_CHARS_MAX).map(|it| if it.is_control() { ' ' } else { it }).collect()
}
