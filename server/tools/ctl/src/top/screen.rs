//! A full-screen terminal display. Dropping the display restores the terminal.
//!
//! The display uses only universally supported escape sequences. It uses no color, so it is
//! readable on light and dark backgrounds.

use std::fs::{File, OpenOptions};
use std::future::pending;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;

use rustix::fs::OFlags;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, isatty, tcgetattr, tcgetwinsize,
    tcsetattr,
};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;

/// Switches to the alternate screen, which preserves the previous contents, and hides the cursor.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
/// The escape sequence that moves the cursor to the top left corner, so that each screen refresh
/// overwrites the previous one.
const HOME: &str = "\x1b[H";
const REST_OF_LINE: &str = "\x1b[K\r\n";
const REST_OF_PAGE: &str = "\x1b[J";

/// The columns and rows to assume if the terminal does not report its size.
const SIZE_DEFAULT: (usize, usize) = (80, 24);

/// The terminal and its original settings.
struct Saved {
    terminal: File,
    before: Termios,
}

impl Saved {
    fn restore(&self) {
        // Ignore errors: a closed terminal needs no restoring.
        (&self.terminal).write_all(LEAVE.as_bytes()).ok();
        tcsetattr(&self.terminal, OptionalActions::Now, &self.before).ok();
    }
}

/// A guard that keeps the terminal in full-screen mode.
pub(super) struct Screen(Arc<Saved>);

/// Keyboard input from the terminal.
pub(super) struct Keys(Option<Receiver>);

impl Screen {
    /// Enters full-screen mode. Returns `None` if stdout is not a terminal or the terminal cannot
    /// be configured.
    pub(super) fn enter() -> Option<Screen> {
        if !isatty(rustix::stdio::stdout()) {
            return None;
        }
        let terminal = OpenOptions::new().read(true).write(true).open("/dev/tty").ok()?;
        let before = tcgetattr(&terminal).ok()?;
        let mut now = before.clone();
        // Deliver keys immediately and without echo. Ctrl-C still sends its signal. Ctrl-Z is
        // disabled, because it would leave the terminal in this mode.
        now.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        now.special_codes[SpecialCodeIndex::VSUSP] = 0;
        tcsetattr(&terminal, OptionalActions::Now, &now).ok()?;
        let saved = Arc::new(Saved { terminal, before });
        // Release builds abort on panic without running destructors, so restore the terminal in the
        // panic hook.
        let (panicking, previous_hook) = (Arc::clone(&saved), std::panic::take_hook());
        std::panic::set_hook(Box::new(move |panic| {
            panicking.restore();
            previous_hook(panic);
        }));
        (&saved.terminal).write_all(ENTER.as_bytes()).ok()?;
        Some(Screen(saved))
    }

    /// Starts reading keyboard input.
    pub(super) fn keys() -> Keys {
        let nonblocking = i32::try_from(OFlags::NONBLOCK.bits()).unwrap_or(0);
        let open = OpenOptions::new().read(true).custom_flags(nonblocking).open("/dev/tty");
        // The terminal is not a pipe, but Tokio can read it like one.
        Keys(open.and_then(Receiver::from_file_unchecked).ok())
    }

    /// Redraws the screen with as much of `text` as fits.
    pub(super) fn show(&mut self, text: &str) {
        let size = tcgetwinsize(&self.0.terminal).ok().filter(|size| size.ws_col > 0);
        let size = size.map(|size| (usize::from(size.ws_col), usize::from(size.ws_row)));
        let (columns, rows) = size.unwrap_or(SIZE_DEFAULT);
        let page = page(text, columns, rows);
        // Ignore errors: if the terminal is closed, SIGHUP ends this process.
        (&self.0.terminal).write_all(page.as_bytes()).ok();
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.0.restore();
    }
}

impl Keys {
    /// Completes when the user presses `q`.
    pub(super) async fn quit(self) {
        let Some(mut terminal) = self.0 else { return pending().await };
        let mut keys = [0; 64];
        while let Ok(count @ 1..) = terminal.read(&mut keys).await {
            if keys[..count].iter().any(|key| b"qQ".contains(key)) {
                return;
            }
        }
        pending::<()>().await;
    }
}

/// Builds the text and escape sequences that redraw the screen. Lines and columns that do not fit
/// are cut off. Assumes one column per character.
fn page(text: &str, columns: usize, rows: usize) -> String {
    let mut page = HOME.to_owned();
    for line in text.lines().take(rows.saturating_sub(1)) {
        page.extend(line.chars().take(columns));
        page += REST_OF_LINE;
    }
    page + REST_OF_PAGE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_no_larger_than_the_terminal() {
        assert_eq!(page("abcdef\ngh\nij\n", 4, 3), "\x1b[Habcd\x1b[K\r\ngh\x1b[K\r\n\x1b[J");
    }
}
