"""Draws the SVG charts. Each has a white background, so that it is also legible on a dark page."""

from collections.abc import Callable, Mapping, Sequence
from statistics import median

from figures.markdown import number

# The title and the color of each system.
Systems = Mapping[str, tuple[str, str]]
PICKS: list[Callable[[Sequence[float]], float]] = [min, median, max]


def svg(width: int, height: int, caption: str, left: int, parts: Sequence[str]) -> str:
    head = [
        f"<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' width='{width}' font-family='sans-serif' font-size='12'>",
        "<rect width='100%' height='100%' fill='white'/>",
        f"<text x='{left}' y='{height - 12}' fill='#555'>{caption}</text>",
    ]
    return "\n".join([*head, *parts, "</svg>\n"])


def bars(panels: Mapping[str, Mapping[str, Sequence[float]]], systems: Systems, columns: int, caption: str) -> str:
    """One panel per workload, each with its own scale. A bar is the median of a system's rounds, and a whisker their range."""
    left, panel_width, bar_max, row_height = 170, 260, 170, 24
    panel_height = 34 + row_height * len(systems)
    parts = []
    for position, (label, rounds) in enumerate(panels.items()):
        x, top = left + panel_width * (position % columns), panel_height * (position // columns)
        scale = bar_max / max(map(max, rounds.values()))
        parts.append(f"<text x='{x}' y='{top + 22}' font-weight='bold'>{label}</text>")
        for row, (system, (title, color)) in enumerate(systems.items()):
            y, rate = top + 46 + row_height * row, median(rounds[system])
            low, high = (x + scale * end(rounds[system]) for end in (min, max))
            if x == left:
                parts.append(f"<text x='{left - 8}' y='{y + 4}' text-anchor='end'>{title}</text>")
            parts.append(f"<rect x='{x}' y='{y - 8}' width='{scale * rate:.1f}' height='16' fill='{color}'/>")
            if low < high:
                parts.append(f"<path d='M{low:.1f} {y - 4}v8m0 -4H{high:.1f}m0 -4v8' fill='none' stroke='black'/>")
            parts.append(f"<text x='{high + 6:.1f}' y='{y + 4}'>{number(rate)}</text>")
    return svg(left + panel_width * columns, 36 + panel_height * -(-len(panels) // columns), caption, 20, parts)


def timelines(panels: Mapping[str, Sequence[Sequence[float]]], first_s: float, step_s: float, caption: str) -> str:
    """One panel per event, with the median of the rounds as a line, and their range as a band.

    A round has a rate for each step, and the event is at time 0.
    """
    left, panel_width, plot_width, top, plot_height = 70, 420, 380, 40, 160
    highest = max(rate for rounds in panels.values() for rates in rounds for rate in rates)
    grid = float(f"{highest / 3:.1g}")
    bottom, y_scale = top + plot_height, plot_height / highest
    parts = []
    for position, (label, rounds) in enumerate(panels.items()):
        x, length_s = left + panel_width * position, step_s * len(rounds[0])
        x_scale = plot_width / length_s
        parts.append(f"<text x='{x}' y='22' font-weight='bold'>{label}</text>")
        for line in range(int(highest / grid) + 1):
            y = bottom - y_scale * grid * line
            parts.append(f"<path d='M{x} {y:.1f}h{plot_width}' stroke='#ddd'/>")
            if position == 0:
                parts.append(f"<text x='{x - 8}' y='{y + 4:.1f}' text-anchor='end'>{number(grid * line)}</text>")
        for half in range(round(2 * first_s), round(2 * (first_s + length_s)) + 1):
            tick = x + x_scale * (half / 2 - first_s)
            parts.append(f"<path d='M{tick:.1f} {top}V{bottom + 4}' stroke='{'#d55e00' if half == 0 else '#ddd'}'/>")
            parts.append(f"<text x='{tick:.1f}' y='{bottom + 18}' text-anchor='middle'>{half / 2:g} s</text>")
        steps = [(x + x_scale * step_s * (step + 0.5), rates) for step, rates in enumerate(zip(*rounds, strict=True))]
        low, middle, high = ([f"{at:.0f},{bottom - y_scale * pick(rates):.0f}" for at, rates in steps] for pick in PICKS)
        parts.append(f"<polygon points='{' '.join(high + low[::-1])}' fill='#56b4e9' fill-opacity='0.35'/>")
        parts.append(f"<polyline points='{' '.join(middle)}' fill='none' stroke='#0072b2' stroke-width='2'/>")
    return svg(left + panel_width * len(panels) - 10, bottom + 56, caption, left, parts)
