"""Formats numbers, tables and commands, and replaces the generated blocks of a document."""

import re
import textwrap
from collections.abc import Iterable, Mapping, Sequence
from statistics import median

BLOCK = re.compile(r"^<!-- figures:([\w-]+) -->\n.*?^<!-- /figures -->$", re.MULTILINE | re.DOTALL)
MISSING = "–"


def number(value: float) -> str:
    """`value` with at most two significant digits."""
    return f"{float(f'{value:.2g}'):,.10g}"


def middle(rounds: Sequence[float]) -> str:
    """The median of the rounds."""
    return number(median(rounds)) if rounds else MISSING


def ranged(rounds: Sequence[float]) -> str:
    """The median of the rounds, and their range unless it disappears in the rounding."""
    low, high = number(min(rounds, default=0)), number(max(rounds, default=0))
    return middle(rounds) + (f" [{low}–{high}]" if low != high else "")


def listed(words: Sequence[str]) -> str:
    """The words as a list within a sentence."""
    return " and ".join(filter(None, [", ".join(words[:-1]), *words[-1:]]))


def table(headers: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """A table whose first column has labels, and whose other columns have numbers."""
    first, *others = (f"| {' | '.join(row)} |" for row in [headers, *rows])
    return "\n".join([first, "|---|" + "--:|" * (len(headers) - 1), *others])


def paragraphs(*texts: str) -> str:
    return "\n\n".join(filter(None, texts))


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
