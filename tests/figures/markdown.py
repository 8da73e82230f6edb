"""Formats numbers, tables and commands, and replaces the generated blocks of a document."""

import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from statistics import median

BLOCK = re.compile(r"^<!-- figures:([\w-]+) -->\n.*?^<!-- /figures -->$", re.MULTILINE | re.DOTALL)


def number(value: float) -> str:
    """`value` with at most two significant digits."""
    return f"{float(f'{value:.2g}'):,.10g}"


def ranged(rounds: Sequence[float]) -> str:
    """The median of the rounds, and their range unless it disappears in the rounding."""
    low, high = number(min(rounds)), number(max(rounds))
    return number(median(rounds)) + (f" [{low}–{high}]" if low != high else "")


def ratio(rounds: Sequence[float]) -> str:
    """The ratios of paired rounds. They are within the noise unless all of them are on one side of 1."""
    return ranged(rounds) + (" (noise)" if min(rounds) <= 1 <= max(rounds) else "")


def duration(seconds: float) -> str:
    milliseconds = float(f"{seconds * 1e3:.2g}")
    return f"{number(milliseconds)} ms" if milliseconds < 1000 else f"{number(milliseconds / 1e3)} s"


def table(headers: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table whose first column has labels, and whose other columns have numbers."""
    first, *others = (f"| {' | '.join(row)} |" for row in [headers, *rows])
    return "\n".join([first, "|---|" + "--:|" * (len(headers) - 1), *others])


def shell(lines: Iterable[str]) -> str:
    """A code block, in which long commands continue on further lines, without a break between a flag and its value."""

    def wrap(line: str) -> str:
        joined = re.sub(r"(--[\w-]+) (?!--)", "\\1\0", line)
        parts = textwrap.wrap(joined, 120, subsequent_indent="    ", break_long_words=False, break_on_hyphens=False)
        return " \\\n".join(parts).replace("\0", " ")

    return "\n".join(["```sh", *map(wrap, lines), "```"])


def replace_blocks(document: str, blocks: Mapping[str, str]) -> str:
    """Replaces the given blocks, and keeps the others."""
    return BLOCK.sub(
        lambda old: f"<!-- figures:{old[1]} -->\n{blocks[old[1]]}\n<!-- /figures -->" if old[1] in blocks else old[0], document
    )
