//! SVG line charts with logarithmic axes. Panels are laid out in two columns below a shared legend.

use std::path::Path;
use std::{fmt, fs};

use crate::error::Error;
use crate::report::stats::{min_max, short, time, to_f64};

const COLUMNS: usize = 2;
const PANEL_WIDTH: f64 = 460.0;
const PANEL_HEIGHT: f64 = 310.0;
const LEGEND_LINE_HEIGHT: f64 = 18.0;
// The edges of the plot area within a panel, in SVG units.
const LEFT: f64 = 70.0;
const RIGHT: f64 = PANEL_WIDTH - 30.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = PANEL_HEIGHT - 50.0;
const COLOURS: [&str; 7] =
    ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#333"];

/// A chart with several panels and one legend.
#[derive(Debug)]
pub struct Chart {
    /// The name of each line, shared by all panels.
    pub legend: Vec<String>,
    /// The panels in row-major order.
    pub panels: Vec<Panel>,
}

/// A plot with one pair of axes.
#[derive(Debug)]
pub struct Panel {
    /// The title, which names the quantity on the y axis.
    pub title: String,
    /// The label of the x axis.
    pub caption: String,
    /// The tick marks of the x axis.
    pub x: Ticks,
    /// The tick marks of the y axis.
    pub y: Ticks,
    /// The points of each line, in legend order. Points with a non-positive coordinate are omitted.
    pub lines: Vec<Vec<(f64, f64)>>,
}

/// The tick marks of an axis.
#[derive(Debug)]
pub enum Ticks {
    /// Ticks at round numbers.
    Counts,
    /// Ticks at round durations. Values are in microseconds.
    Times,
    /// Ticks at the given values, with the given labels.
    Named(Vec<(f64, String)>),
}

impl Chart {
    /// Writes the chart to an SVG file.
    pub fn save(&self, path: &Path) -> Result<(), Error> {
        fs::write(path, self.to_string()).map_err(Error::file(path))
    }
}

impl fmt::Display for Chart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = |count: usize| to_f64(count.div_ceil(COLUMNS) as u64);
        let corner = |index: usize, height: f64| {
            (
                to_f64((index % COLUMNS) as u64) * PANEL_WIDTH,
                to_f64((index / COLUMNS) as u64) * height,
            )
        };
        let top = (rows(self.legend.len()) + 0.5) * LEGEND_LINE_HEIGHT;
        let (width, height) =
            (to_f64(COLUMNS as u64) * PANEL_WIDTH, top + rows(self.panels.len()) * PANEL_HEIGHT);
        writeln!(f, "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}'")?;
        writeln!(f, " width='{width}' font-family='sans-serif' font-size='12'>")?;
        writeln!(f, "<rect width='100%' height='100%' fill='white'/>")?;
        for (index, (name, colour)) in self.legend.iter().zip(COLOURS.iter().cycle()).enumerate() {
            let (x, y) = corner(index, LEGEND_LINE_HEIGHT);
            dot(f, x + LEFT, y + LEGEND_LINE_HEIGHT, colour)?;
            text(f, x + LEFT + 10.0, y + LEGEND_LINE_HEIGHT, "start", name)?;
        }
        for (index, panel) in self.panels.iter().enumerate() {
            let (x, y) = corner(index, PANEL_HEIGHT);
            writeln!(f, "<g transform='translate({x} {})'>\n{panel}</g>", top + y)?;
        }
        writeln!(f, "</svg>")
    }
}

impl fmt::Display for Panel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_shown = |(x, y): &&(f64, f64)| *x > 0.0 && *y > 0.0;
        let points = self.lines.iter().flatten().filter(is_shown);
        let x_axis = Axis::new(&self.x, points.clone().map(|point| point.0), (LEFT, RIGHT));
        let y_axis = Axis::new(&self.y, points.map(|point| point.1), (BOTTOM, TOP));
        text(f, LEFT.midpoint(RIGHT), TOP - 16.0, "middle", &self.title)?;
        text(f, LEFT.midpoint(RIGHT), BOTTOM + 34.0, "middle", &self.caption)?;
        for (value, name) in &x_axis.ticks {
            let x = x_axis.position(*value);
            line(f, &[(x, TOP), (x, BOTTOM)], "#ddd")?;
            text(f, x, BOTTOM + 14.0, "middle", name)?;
        }
        for (value, name) in &y_axis.ticks {
            let y = y_axis.position(*value);
            line(f, &[(LEFT, y), (RIGHT, y)], "#ddd")?;
            text(f, LEFT - 8.0, y, "end", name)?;
        }
        for (points, colour) in self.lines.iter().zip(COLOURS.iter().cycle()) {
            let points = points.iter().filter(is_shown);
            let points: Vec<_> =
                points.map(|(x, y)| (x_axis.position(*x), y_axis.position(*y))).collect();
            line(f, &points, colour)?;
            points.iter().try_for_each(|(x, y)| dot(f, *x, *y, colour))?;
        }
        Ok(())
    }
}

/// A logarithmic axis that spans from its lowest tick to its highest.
struct Axis {
    ticks: Vec<(f64, String)>,
    ends: (f64, f64),
}

impl Axis {
    fn new(ticks: &Ticks, values: impl Iterator<Item = f64>, ends: (f64, f64)) -> Axis {
        let (low, high) = min_max(values);
        let round = round_values_around(low, high).into_iter();
        let tick = |value, name: String| (value, name.replace(".00 ", " ").replace(".0 ", " "));
        let ticks = match ticks {
            Ticks::Counts => round.map(|value| tick(value, short(value))).collect(),
            Ticks::Times => round.map(|value| tick(value, time(value))).collect(),
            Ticks::Named(ticks) => ticks.clone(),
        };
        Axis { ticks, ends }
    }

    fn position(&self, value: f64) -> f64 {
        let (low, high) = min_max(self.ticks.iter().map(|tick| tick.0));
        let share = if low < high { (value / low).ln() / (high / low).ln() } else { 0.5 };
        self.ends.0 + share * (self.ends.1 - self.ends.0)
    }
}

/// Returns round tick values for an axis that must cover `low..=high`. The first value is at most
/// `low`, and the last is at least `high`.
fn round_values_around(low: f64, high: f64) -> Vec<f64> {
    let steps: &[f64] = if high / low > 100.0 { &[1.0] } else { &[1.0, 2.0, 5.0] };
    let all = (-3..12).flat_map(|power| steps.iter().map(move |step| step * 10_f64.powi(power)));
    let all: Vec<f64> = all.collect();
    let start = all.partition_point(|value| *value <= low).saturating_sub(1);
    let end = all.partition_point(|value| *value < high) + 1;
    all.into_iter().take(end).skip(start).collect()
}

fn text(f: &mut fmt::Formatter<'_>, x: f64, y: f64, anchor: &str, words: &str) -> fmt::Result {
    let words = words.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    writeln!(f, "<text x='{x:.1}' y='{y:.1}' dy='4' text-anchor='{anchor}'>{words}</text>")
}

fn line(f: &mut fmt::Formatter<'_>, points: &[(f64, f64)], colour: &str) -> fmt::Result {
    let points: Vec<String> = points.iter().map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    writeln!(f, "<polyline points='{}' fill='none' stroke='{colour}'/>", points.join(" "))
}

fn dot(f: &mut fmt::Formatter<'_>, x: f64, y: f64, colour: &str) -> fmt::Result {
    writeln!(f, "<circle cx='{x:.1}' cy='{y:.1}' r='3.5' fill='{colour}'/>")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_are_round_and_enclose_the_values() {
        assert_eq!(round_values_around(30.0, 200.0), [20.0, 50.0, 100.0, 200.0]);
        assert_eq!(round_values_around(3.0, 900.0), [1.0, 10.0, 100.0, 1000.0]);
    }

    #[test]
    fn empty_single_and_zero_points_render_valid_svg() {
        let panels = [vec![], vec![(10.0, 10.0)], vec![(0.0, 0.0), (3.0, 4.0)]].map(|points| {
            let (title, caption) = Default::default();
            Panel { title, caption, x: Ticks::Counts, y: Ticks::Times, lines: vec![points] }
        });
        let svg = Chart { legend: vec!["a<&".to_owned()], panels: panels.into() }.to_string();
        assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
        assert!(svg.contains(">a&lt;&amp;<"));
        assert_eq!(svg.matches("<circle").count(), 3);
    }
}
