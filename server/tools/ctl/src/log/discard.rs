//! Reports the messages that a trim or a new retention limit discards.

use protocol::LogStatus;
use serde_json::{Value, json};
use support::text::counted;

use crate::escape::escaped;
use crate::output::notice;

/// The effect of a change on the messages of a log.
#[derive(Default)]
pub(super) struct Discard {
    /// An estimate if messages are appended meanwhile.
    messages: u64,
    /// The consumers that had not committed all of these messages.
    overtaken: Vec<String>,
}

impl Discard {
    /// Describes the loss of the oldest `messages` of a log.
    pub(super) fn oldest(messages: u64, log: &LogStatus) -> Discard {
        // The unread messages of a consumer are the newest ones.
        let overtaken =
            log.consumers.iter().filter(|it| it.lag > log.messages.saturating_sub(messages));
        let overtaken =
            overtaken.map(|it| String::from_utf8_lossy(&it.name).into_owned()).collect();
        Discard { messages, overtaken }
    }

    /// Compares the status of a log before and after a change.
    pub(super) fn between(before: &LogStatus, after: &LogStatus) -> Discard {
        Discard::oldest(before.messages.saturating_sub(after.messages), before)
    }

    /// Prints the effect to stderr, unless a real change has none.
    pub(super) fn notify(&self, is_dry_run: bool) {
        let (discard, miss) =
            if is_dry_run { ("would discard", "would miss") } else { ("discarded", "missed") };
        if is_dry_run || self.messages > 0 {
            notice(&format!("{discard} {}", counted(self.messages, "message")));
        }
        if !self.overtaken.is_empty() {
            let (count, names) = (self.overtaken.len() as u64, self.overtaken.join("`, `"));
            let names = escaped(names.as_bytes());
            notice(&format!("warning: {} {miss} messages: `{names}`", counted(count, "consumer")));
        }
    }

    /// Adds the effect to the JSON result of a command.
    pub(super) fn added_to(&self, mut object: Value, is_dry_run: bool) -> Value {
        object["discarded"] = self.messages.into();
        object["overtaken_consumers"] = json!(self.overtaken);
        object["dry_run"] = is_dry_run.into();
        object
    }
}
