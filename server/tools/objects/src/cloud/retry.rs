//! Decides whether to repeat a failed request, and when. This module reads no clock.
//!
//! | error | repeated |
//! | --- | --- |
//! | the store is unavailable, or a token has expired | until the pauses add up to the budget |
//! | no response | a fixed number of times |
//! | another refusal of the credentials | once, because their file may have been renewed |
//! | any other | never |
//!
//! The duration of an attempt does not count, so a large part on a slow link gets as many attempts
//! as a small request.

use std::mem;
use std::time::Duration;

use super::classify;
use crate::error::Error;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const BRIEF_BUDGET: Duration = Duration::from_secs(3);
const TIMEOUT_RETRIES: u32 = 2;

/// The remaining retries of one request.
pub(super) struct Retries {
    /// The total of the remaining pauses.
    budget: Duration,
    next_pause: Duration,
    timeouts: u32,
    /// Whether the last attempt was denied.
    was_denied: bool,
}

impl Retries {
    /// The retries that outlast an outage of `timeout`.
    pub(super) fn persistent(timeout: Duration) -> Retries {
        let (next_pause, timeouts) = (PAUSE_MIN, TIMEOUT_RETRIES);
        Retries { budget: timeout, next_pause, timeouts, was_denied: false }
    }

    /// The retries of a request whose failure discards no work.
    pub(super) fn brief(timeout: Duration) -> Retries {
        Retries { timeouts: 0, ..Retries::persistent(timeout.min(BRIEF_BUDGET)) }
    }

    /// Returns the pause before the next attempt, or `None` if `error` is final.
    pub(super) fn pause_after(&mut self, error: &Error) -> Option<Duration> {
        let is_denied = matches!(error, Error::Denied { .. });
        if !mem::replace(&mut self.was_denied, is_denied) && is_denied {
            return Some(Duration::ZERO);
        }
        if matches!(error, Error::Timeout { .. }) {
            self.timeouts = self.timeouts.checked_sub(1)?;
            return Some(Duration::ZERO);
        }
        let may_pass = matches!(error, Error::Unavailable { .. }) || classify::is_expired(error);
        if !may_pass || self.budget.is_zero() {
            return None;
        }
        let pause = self.next_pause.min(self.budget);
        (self.budget, self.next_pause) =
            (self.budget.saturating_sub(pause), PAUSE_MAX.min(2 * pause));
        Some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_add_up_to_the_timeout_and_only_transient_errors_get_them() {
        let timeout = Duration::from_secs(30);
        let pauses = |error: Error| -> Vec<Duration> {
            let mut retries = Retries::persistent(timeout);
            std::iter::from_fn(|| retries.pause_after(&error)).collect()
        };
        let (url, detail) = (String::new, String::new);
        let unavailable = pauses(Error::Unavailable { url: url(), detail: detail() });
        assert_eq!(unavailable.iter().sum::<Duration>(), timeout);
        assert_eq!(pauses(Error::Timeout { url: url(), timeout }).len(), 2);
        assert_eq!(pauses(Error::Denied { url: url(), detail: detail() }).len(), 1);
        assert_eq!(pauses(Error::Rejected { url: url(), detail: detail() }).len(), 0);
    }
}
