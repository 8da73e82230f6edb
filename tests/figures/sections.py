"""The sections of the benchmarks page. Each is measured and published alone, and names its commit and machine."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from figures import blocks, failover, log, programs
from figures.commands import COMMANDS, Command
from figures.markdown import replace_blocks, shell
from figures.results import Results

PAGE = "docs/benchmarks.md"
README = "README.md"
Render = Callable[[Results], str]


@dataclass(frozen=True)
class Section:
    name: str
    # The text between the commands and the origin.
    text: Render
    # The README's block of the same name.
    headline: Render | None = None
    # Plots besides those that the commands draw, by file name.
    plots: Mapping[str, Render] = field(default_factory=dict)
    # Provides the programs for a directory of results, and returns the environment of the commands.
    prepare: Callable[[Path], Mapping[str, str]] = programs.prepare

    @property
    def commands(self) -> Sequence[Command]:
        return COMMANDS[self.name]

    def publish(self, results: Results, root: Path) -> None:
        """Rewrites the section's blocks and plots, or none of them if a result is unusable. Requires: every command has a result."""
        texts = {PAGE: f"{shell(command.line for command in self.commands)}\n\n{self.text(results)}\n\n{results.origin()}"}
        if self.headline:
            texts[README] = self.headline(results)
        plots = {plot.name: plot.read_text() for plot in results.directory.glob("plots/*.svg")}
        plots |= {name: draw(results) for name, draw in self.plots.items()}
        for name, text in texts.items():
            (root / name).write_text(replace_blocks((root / name).read_text(), {self.name: text}))
        for name, plot in plots.items():
            (root / "docs/plots" / name).write_text(plot)


SECTIONS = [
    Section("log", log.block, plots={"logs.svg": log.plot}, prepare=log.prepare),
    Section("failover", failover.block, plots={"failover.svg": failover.plot}, prepare=failover.prepare),
    Section(
        "apis",
        lambda results: blocks.comparison(results, blocks.APIS, "apis", "locks"),
        blocks.speed_headline,
        {"throughput.svg": blocks.throughput_plot},
    ),
    Section("go-client", lambda results: blocks.comparison(results, ["holdfast-etcd", "etcd"], "go-client")),
    Section("native-go", blocks.native_go),
    Section("python-client", blocks.python_client),
    Section("kubernetes", blocks.kubernetes, blocks.kubernetes_headline),
    Section("degraded", blocks.degraded, blocks.degraded_headline),
    Section("strain", blocks.strain),
    Section("restart", blocks.restart),
    Section("catch-up", blocks.catch_up),
    Section("expiry", blocks.expiry),
    Section("scale", blocks.scale),
    Section("valkey", lambda results: blocks.comparison(results, ["holdfast", "valkey"], "valkey")),
    Section("appends", lambda results: blocks.comparison(results, ["holdfast", "nats"], "appends")),
    Section("replay", blocks.replay),
    Section("features", blocks.features),
]
