//! Removes foreign names from the responses to listings.
//!
//! `object_store` fails a whole listing if one name is not a valid path, such as `a//b`. holdfast
//! never writes such a name, so its entry is dropped before that crate parses the response.

use std::pin::Pin;

use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::path::Path;

/// The XML element of each kind of entry, and the element within it that holds the name.
const ENTRIES: [(&str, &str); 4] =
    [("Contents", "Key"), ("CommonPrefixes", "Prefix"), ("Blob", "Name"), ("BlobPrefix", "Name")];

/// Creates HTTP clients that filter listings.
#[derive(Debug)]
pub(super) struct Connector;

#[derive(Debug)]
struct Filter(HttpClient);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Filter(ReqwestConnector::default().connect(options)?)))
    }
}

impl HttpService for Filter {
    fn call<'this: 'call, 'call>(
        &'this self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'call>>
    where
        Self: 'call,
    {
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        let is_listing = parameters.any(|it| ["list-type=2", "comp=list"].contains(&it));
        Box::pin(async move {
            let response = self.0.execute(request).await?;
            if !is_listing || !response.status().is_success() {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let xml = String::from_utf8_lossy(&body.bytes().await?).into_owned();
            let xml = ENTRIES.iter().fold(xml, |xml, (entry, name)| filter(&xml, entry, name));
            Ok(HttpResponse::from_parts(head, xml.into()))
        })
    }
}

/// Removes each `entry` element whose `name` element is not a valid path.
fn filter(xml: &str, entry: &str, name: &str) -> String {
    let (start, end, name) = (format!("<{entry}>"), format!("</{entry}>"), format!("<{name}>"));
    let is_foreign = |entry: &str| {
        let text = entry.split_once(&name).and_then(|(_, rest)| rest.split('<').next());
        text.is_some_and(|text| Path::parse(text).is_err() || has_escaped_control(text))
    };
    let keep = |part| {
        let at = str::rfind(part, &start).filter(|_| part.ends_with(&end));
        at.filter(|at| is_foreign(&part[*at..])).map_or(part, |at| &part[..at])
    };
    xml.split_inclusive(&end).map(keep).collect()
}

fn has_escaped_control(text: &str) -> bool {
    let references = text.split("&#").skip(1).filter_map(|rest| Some(rest.split_once(';')?.0));
    let code = |number: &str| match number.strip_prefix('x') {
        Some(digits) => u8::from_str_radix(digits, 16).ok(),
        None => number.parse().ok(),
    };
    references.filter_map(code).any(|byte| byte.is_ascii_control())
}
