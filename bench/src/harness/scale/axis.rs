//! The parameters that `scale` can vary, and the run configuration at each point.

use std::ops::RangeInclusive;
use std::str::FromStr;

use clap::ValueEnum;
use serde::Serialize;

use crate::args::{display_as_name, parse_named, parse_number};
use crate::harness::Harness;
use crate::load::workload::{CONNECTIONS, Concurrency, INFLIGHT};

const KIB: u32 = 1 << 10;
const MIB: u32 = 1 << 20;
/// Limit on the total size of the stored values, in bytes. When `scale` varies the value size, it
/// reduces the number of keys as needed to stay within this limit.
const STORED_BYTES_MAX: u32 = 128 * MIB;
const INFLIGHT_BYTES_MAX: u32 = 16 * MIB;

/// A parameter that `scale` varies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Axis {
    /// Number of connections.
    Connections,
    /// Requests in flight per connection.
    Inflight,
    /// Value size in bytes.
    ValueBytes,
    /// Number of keys.
    Keys,
    /// Number of nodes.
    Nodes,
}

/// A parameter to vary and the values at which to measure it, parsed from `keys` or
/// `keys=1000,50000`.
#[derive(Debug, Clone)]
pub(super) struct Points {
    pub(super) axis: Axis,
    pub(super) at: Vec<u32>,
}

/// The settings of one run that the `scale` command can vary.
pub(super) struct Setting {
    pub(super) harness: Harness,
    pub(super) nodes: usize,
    pub(super) shape: Concurrency,
}

impl Axis {
    pub(super) fn default_points(self) -> Points {
        let at = match self {
            Axis::Connections => vec![1, 10, 100, 1_000, 10_000],
            Axis::Inflight => vec![1, 8, 64, 512, 4_096],
            Axis::ValueBytes => vec![16, 256, 4 * KIB, 64 * KIB, MIB],
            Axis::Keys => vec![10_000, 100_000, 1_000_000, 20_000_000],
            Axis::Nodes => vec![1, 3, 5],
        };
        Points { axis: self, at }
    }

    /// Whether this parameter affects only the load's concurrency. If so, one cluster can be reused
    /// for every value of the parameter.
    pub(super) fn varies_concurrency(self) -> bool {
        matches!(self, Axis::Connections | Axis::Inflight)
    }

    pub(super) fn default_shape(self) -> Concurrency {
        let (connections, inflight) = if self.varies_concurrency() { (1, 1) } else { (30, 33) };
        Concurrency { connections, inflight }
    }

    pub(super) fn apply(self, at: u32, mut setting: Setting) -> Setting {
        let Setting { harness, nodes, shape } = &mut setting;
        match self {
            Axis::Connections => shape.connections = at,
            Axis::Inflight => shape.inflight = at,
            Axis::ValueBytes => {
                harness.value_bytes = at as usize;
                harness.keys = harness.keys.min(u64::from(STORED_BYTES_MAX / at));
                shape.inflight =
                    (INFLIGHT_BYTES_MAX / at / shape.connections).clamp(1, shape.inflight);
            }
            Axis::Keys => harness.keys = u64::from(at),
            Axis::Nodes => *nodes = at as usize,
        }
        setting
    }

    /// Formats the parameter value `at` in the largest unit that represents it exactly.
    pub(super) fn label(self, at: u32) -> String {
        let units = if self == Axis::ValueBytes {
            [(MIB, " MiB"), (KIB, " KiB"), (1, " B")]
        } else {
            [(1_000_000, " M"), (1_000, " k"), (1, "")]
        };
        let unit = units.into_iter().find(|(size, _)| at.is_multiple_of(*size));
        let (size, name) = unit.expect("the last unit is 1");
        format!("{}{name}", at / size)
    }

    fn allowed(self) -> RangeInclusive<u32> {
        match self {
            Axis::Connections => CONNECTIONS,
            Axis::Inflight => INFLIGHT,
            Axis::ValueBytes => 1..=MIB,
            Axis::Keys => 1..=u32::MAX,
            Axis::Nodes => 1..=7,
        }
    }
}

display_as_name!(Axis);

impl FromStr for Points {
    type Err = String;

    fn from_str(text: &str) -> Result<Points, String> {
        let Some((name, list)) = text.split_once('=') else {
            return parse_named(text).map(Axis::default_points);
        };
        let axis: Axis = parse_named(name)?;
        let at = list.split(',').map(|point| parse_number(point, &axis.allowed()));
        Ok(Points { axis, at: at.collect::<Result<_, _>>()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn points_are_parsed_or_default_by_axis() {
        let at = |text: &str| text.parse::<Points>().map(|points| points.at);
        assert_eq!(at("nodes").unwrap(), [1, 3, 5]);
        assert_eq!(at("value-bytes=7,9").unwrap(), [7, 9]);
        assert_eq!(at("nodes=0").unwrap_err(), "`0` is not a number from 1 to 7");
        assert!(at("disks").unwrap_err().contains("connections, inflight"));
    }

    #[test]
    fn labels_are_never_rounded() {
        assert_eq!([MIB, 1000].map(|at| Axis::ValueBytes.label(at)), ["1 MiB", "1000 B"]);
        assert_eq!([20_000, 4096].map(|at| Axis::Keys.label(at)), ["20 k", "4096"]);
    }
}
