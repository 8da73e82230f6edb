//! Audit log lines for changes of the authentication mode.

/// Logs when the cluster starts or stops requiring authentication.
#[derive(Debug)]
pub(crate) struct AuthenticationAudit {
    is_required: bool,
}

impl AuthenticationAudit {
    pub(crate) fn new(is_required: bool) -> AuthenticationAudit {
        AuthenticationAudit { is_required }
    }

    /// Records whether authentication is required, and logs a change. During a log replay, the
    /// caller passes `None` as `revision`, and nothing is logged.
    pub(crate) fn update(&mut self, is_required: bool, revision: Option<u64>) {
        let has_changed = std::mem::replace(&mut self.is_required, is_required) != is_required;
        let Some(revision) = revision.filter(|_| has_changed) else { return };
        if is_required {
            tracing::info!(target: "audit", revision, "authentication is enabled: permissions are enforced");
        } else {
            tracing::warn!(target: "audit", revision, "authentication is disabled: every client that can connect has full access");
        }
    }
}
