//! The table of all methods, for both gRPC and the JSON gateway.

use std::sync::LazyLock;

use crate::route::Route;
use crate::status::{Code, Status};

/// All methods. A lookup is linear, so the most frequent calls come first.
#[rustfmt::skip]
pub(crate) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| vec![
    // KV

    // Watch

    // Lease

    // Lock and Election

    // Cluster

    // Maintenance

    // Auth

    // Health
]);

/// Finds the method with this gRPC path. The error is the one that Go's gRPC server returns.
pub(crate) fn find(path: &str) -> Result<&'static Route, Status> {
    ROUTES.iter().find(|route| route.path == path).ok_or_else(|| unknown(path))
}

fn unknown(path: &str) -> Status {
    let is_known = |service| ROUTES.iter().any(|it| it.path.split('/').nth(1) == Some(service));
    let text = match path.trim_start_matches('/').rsplit_once('/') {
        Some((service, method)) if is_known(service) => {
            format!("unknown method {method} for service {service}")
        }
        Some((service, _)) => format!("unknown service {service}"),
        None => format!("malformed method name: {path:?}"),
    };
    Status::new(Code::Unimplemented, text)
}
