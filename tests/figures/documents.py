"""Writes stored results into the benchmarks page, the README and the plots. It runs no command, and changes no result."""

from collections import Counter
from pathlib import Path

from figures import blocks, kafka_client, log_headline, wal
from figures.commands import COMMANDS
from figures.markdown import BLOCK, paragraphs, replace_blocks, shell
from figures.results import Results, Unusable

PAGE = "docs/benchmarks.md"
README = "README.md"
SECTIONS = {
    "write-ahead-log": wal.block,
    "logs": blocks.logs,
    "kafka-client": kafka_client.block,
    "kafka-transactions": kafka_client.transactions,
    "keys-and-locks": blocks.keys_and_locks,
    "failures": blocks.failures,
    "kubernetes": blocks.kubernetes,
    "scale": blocks.scale,
}
HEADLINES = {"logs": log_headline.block, "degraded": blocks.failures_headline, "kubernetes": blocks.kubernetes_headline}


def commands(results: Results, section: str) -> str:
    """The command lines that produced a section's results."""
    runs = Counter(run["line"] for command in COMMANDS[section] for run in results.runs(command))
    lines, previous = [], 1
    for line, count in runs.items():
        if count != previous:
            lines.append("# Once:" if count == 1 else f"# {count} times, in turn:")
        lines.append(line)
        previous = count
    return shell(lines) if lines else ""


def render(results: Results, root: Path) -> dict[str, str]:
    """The new content of each file, by its path below `root`."""
    page = {"setup": blocks.setup(results)} | {name: paragraphs(commands(results, name), text(results)) for name, text in SECTIONS.items()}
    files = {
        "docs/plots/write-ahead-log.svg": wal.plot(results),
        "docs/plots/throughput.svg": blocks.throughput_plot(results),
        **{f"docs/plots/scale-{axis}.svg": blocks.scale_plot(results, axis) for axis in blocks.AXES},
    }
    for name, texts in {PAGE: page, README: {block: text(results) for block, text in HEADLINES.items()}}.items():
        document = (root / name).read_text()
        if absent := texts.keys() - set(BLOCK.findall(document)):
            raise Unusable(f"{name} lacks the blocks {', '.join(sorted(absent))}")
        files[name] = replace_blocks(document, texts)
    return files


def publish(results: Results, root: Path) -> None:
    """Rewrites all figures or none, so that they always have the origin that the page names."""
    if not results.setup():
        raise Unusable(f"{results.directory} has no results")
    for name, content in render(results, root).items():
        (root / name).write_text(content)
