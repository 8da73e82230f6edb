"""Draws the SVG charts. Each has a white background, so that it is also legible on a dark page."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median

from figures.markdown import MISSING, number

# A system has the same color in every chart, whatever its API or client.
COLORS = {
    "holdfast": "#0072b2",
    "etcd": "#d55e00",
    "zookeeper": "#009e73",
    "raft-engine": "#cc79a7",
    "okaywal": "#e69f00",
    "disk": "#999999",
}
# The result of each round.
Rounds = Sequence[float]
PICKS: list[Callable[[Rounds], float]] = [min, median, max]


@dataclass(frozen=True)
class Bar:
    title: str
    # A key of `COLORS`.
    system: str
    # The heading above this bar and its neighbors.
    group: str = ""


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f"<text x='{x:.1f}' y='{y:.1f}' {attributes}>{content}</text>"


def svg(width: int, height: int, caption: str, parts: Sequence[str]) -> str:
    head = [
        f"<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' width='{width}' font-family='sans-serif' font-size='12'>",
        "<rect width='100%' height='100%' fill='white'/>",
        text(16, height - 12, caption, "fill='#555'"),
    ]
    return "\n".join([*head, *parts, "</svg>\n"])


def bars(panels: Mapping[str, Mapping[Bar, Rounds]], columns: int, caption: str) -> str:
    """One panel per workload, each with its own scale. A bar is the median of its rounds, and a whisker their range.

    Requires: all panels have the same bars.
    """
    left, width, row_height = 200, 860, 21
    panel_width = (width - left) // columns
    # The distance of each heading and bar from the top of a panel.
    headings: dict[str, int] = {}
    offsets, offset = {}, 46
    for bar in next(iter(panels.values())):
        if bar.group and bar.group not in headings:
            headings[bar.group], offset = offset, offset + row_height
        offsets[bar], offset = offset, offset + row_height
    parts = []
    for position, (label, results) in enumerate(panels.items()):
        x, top = left + panel_width * (position % columns), offset * (position // columns)
        scale = (panel_width - 80) / (max((rate for rounds in results.values() for rate in rounds), default=0) or 1)
        parts.append(text(x, top + 24, label, "font-weight='bold'"))
        if x == left:
            parts += [text(16, top + y + 4, heading, "font-style='italic' fill='#555'") for heading, y in headings.items()]
            parts += [text(28, top + y + 4, bar.title) for bar, y in offsets.items()]
        for bar, rounds in results.items():
            y = top + offsets[bar]
            if not rounds:
                parts.append(text(x, y + 4, MISSING))
                continue
            rate, low, high = median(rounds), x + scale * min(rounds), x + scale * max(rounds)
            parts.append(f"<rect x='{x}' y='{y - 8}' width='{scale * rate:.1f}' height='16' fill='{COLORS[bar.system]}'/>")
            if low < high:
                parts.append(f"<path d='M{low:.1f} {y - 4}v8m0 -4H{high:.1f}m0 -4v8' fill='none' stroke='black'/>")
            parts.append(text(high + 6, y + 4, number(rate)))
    return svg(width, 28 + offset * math.ceil(len(panels) / columns), caption, parts)


def curves(panels: Mapping[str, Mapping[str, Sequence[Rounds]]], axis: str, points: Sequence[str], caption: str) -> str:
    """One panel per metric, with a logarithmic scale. Each of two lines joins the medians at `points`, and a whisker is their range."""
    left, panel_width, plot_width, top, bottom = 84, 420, 330, 44, 214
    color, step = COLORS["holdfast"], plot_width / max(len(points), 1)
    styles = [(color, "none"), ("white", "5 4")]
    parts = []
    for position, (label, lines) in enumerate(panels.items()):
        x = left + panel_width * position
        values = [value for line in lines.values() for rounds in line for value in rounds if value > 0] or [1]
        first, last = math.floor(math.log10(min(values))), math.floor(math.log10(max(values))) + 1
        decade = (bottom - top) / (last - first)
        parts.append(text(x, 24, label, "font-weight='bold'"))
        parts.append(text(x + plot_width / 2, bottom + 38, axis, "text-anchor='middle'"))
        parts += [text(x + step * (index + 0.5), bottom + 18, point, "text-anchor='middle'") for index, point in enumerate(points)]
        for power in range(first, last + 1):
            for factor in (1, 2, 5) if last - first <= 2 and power < last else (1,):
                y = bottom - decade * (power - first + math.log10(factor))
                parts += [
                    f"<path d='M{x} {y:.1f}h{plot_width}' stroke='#ddd'/>",
                    text(x - 8, y + 4, number(factor * 10**power), "text-anchor='end'"),
                ]
        for order, ((name, line), (fill, dashes)) in enumerate(zip(lines.items(), styles, strict=True)):
            # The lines are shifted against each other, so that their whiskers do not overlap.
            marks = [
                (
                    x + step * (index + 0.5) + 8 * order - 4,
                    [bottom - decade * (math.log10(max(pick(rounds), 10**first)) - first) for pick in PICKS],
                )
                for index, rounds in enumerate(line)
                if rounds
            ]
            key = x + plot_width - 150 + 80 * order
            path = " ".join(f"{at:.1f},{middle:.1f}" for at, (_, middle, _) in marks)
            for joined in (path, f"{key},20 {key + 36},20"):
                parts.append(f"<polyline points='{joined}' fill='none' stroke='{color}' stroke-width='2' stroke-dasharray='{dashes}'/>")
            parts += [
                f"<path d='M{at - 4:.1f} {low:.1f}h8m-4 0V{high:.1f}m-4 0h8' fill='none' stroke='black'/>" for at, (low, _, high) in marks
            ]
            for at, y in [*((at, middle) for at, (_, middle, _) in marks), (key + 18, 20)]:
                parts.append(f"<circle cx='{at:.1f}' cy='{y:.1f}' r='3.5' fill='{fill}' stroke='{color}' stroke-width='1.5'/>")
            parts.append(text(key + 42, 24, name))
    return svg(860, bottom + 76, caption, parts)
