//! The response type that all routes return.

use hyper::StatusCode;
use serde_json::Value;

pub(super) const TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";

/// An HTTP response: status, content type and body.
pub(super) struct Page {
    pub(super) status: StatusCode,
    pub(super) content_type: &'static str,
    pub(super) text: String,
}

impl Page {
    pub(super) fn new(status: StatusCode, content_type: &'static str, text: String) -> Page {
        Page { status, content_type, text }
    }

    pub(super) fn json(status: StatusCode, value: &Value) -> Page {
        Page::new(status, JSON, format!("{value}\n"))
    }

    /// A plain-text error page.
    pub(super) fn error(status: StatusCode, why: &str) -> Page {
        Page::new(status, TEXT, format!("{why}\n"))
    }
}
