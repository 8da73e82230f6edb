//! The commands to a disk server. Each is one line, and the reply is a line with a number.

use std::fmt;
use std::time::Duration;

use super::blocks::Loss;

#[derive(Clone, Copy, Debug)]
pub(super) enum Control {
    DelayFlushes(Duration),
    IgnoreFlushes,
    CutPower(Loss),
    RestorePower,
}

impl Control {
    pub(super) fn parse(line: &str) -> Option<Control> {
        Some(match line.split(' ').collect::<Vec<_>>()[..] {
            ["delay", us] => Control::DelayFlushes(Duration::from_micros(us.parse().ok()?)),
            ["ignore"] => Control::IgnoreFlushes,
            ["cut"] => Control::CutPower(Loss::All),
            ["cut", seed, tears] => Control::CutPower(Loss::Random {
                seed: seed.parse().ok()?,
                tears: tears.parse().ok()?,
            }),
            ["restore"] => Control::RestorePower,
            _ => return None,
        })
    }
}

impl fmt::Display for Control {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Control::DelayFlushes(delay) => write!(f, "delay {}", delay.as_micros()),
            Control::IgnoreFlushes => write!(f, "ignore"),
            Control::CutPower(Loss::All) => write!(f, "cut"),
            Control::CutPower(Loss::Random { seed, tears }) => write!(f, "cut {seed} {tears}"),
            Control::RestorePower => write!(f, "restore"),
        }
    }
}
