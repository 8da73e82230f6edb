//! The console's static files. The scripts are ES modules, which the browser loads as they are.

use hyper::StatusCode;

use crate::admin::page::Page;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// The path, the content type and the text of each file.
const FILES: &[(&str, &str, &str)] = &[
    ("/", HTML, include_str!("index.html")),
    ("/console.css", CSS, include_str!("style.css")),
    ("/scripts/dom.js", JAVASCRIPT, include_str!("scripts/dom.js")),
    ("/scripts/feed.js", JAVASCRIPT, include_str!("scripts/feed.js")),
    ("/scripts/format.js", JAVASCRIPT, include_str!("scripts/format.js")),
    ("/scripts/inspection.js", JAVASCRIPT, include_str!("scripts/inspection.js")),
    ("/scripts/login.js", JAVASCRIPT, include_str!("scripts/login.js")),
    ("/scripts/logs.js", JAVASCRIPT, include_str!("scripts/logs.js")),
    ("/scripts/main.js", JAVASCRIPT, include_str!("scripts/main.js")),
    ("/scripts/overview.js", JAVASCRIPT, include_str!("scripts/overview.js")),
    ("/scripts/place.js", JAVASCRIPT, include_str!("scripts/place.js")),
    ("/scripts/plot.js", JAVASCRIPT, include_str!("scripts/plot.js")),
    ("/scripts/store.js", JAVASCRIPT, include_str!("scripts/store.js")),
    ("/scripts/value.js", JAVASCRIPT, include_str!("scripts/value.js")),
];

/// The static file at `path`, if there is one.
pub(super) fn page(path: &str) -> Option<Page> {
    let (_, content_type, text) = FILES.iter().find(|(other, ..)| *other == path)?;
    Some(Page::new(StatusCode::OK, content_type, (*text).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An external resource would fail to load behind a firewall, and would reveal the console's
    /// users to a third party.
    #[test]
    fn console_loads_no_external_resources() {
        for (path, _, text) in FILES {
            let text = text.replace("http://www.w3.org/2000/svg", "");
            for foreign in ["http://", "https://", "//cdn", "@import", "innerHTML"] {
                assert!(!text.contains(foreign), "{path} contains {foreign}");
            }
        }
        assert!(!page("/console.css").unwrap().text.contains("url("));
    }

    #[test]
    fn every_imported_script_is_served() {
        for (path, _, text) in FILES {
            for rest in text.split(" from './").skip(1) {
                let (name, _) = rest.split_once('\'').unwrap();
                assert!(page(&format!("/scripts/{name}")).is_some(), "{path} imports {name}");
            }
        }
    }
}
