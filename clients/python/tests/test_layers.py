"""The package's modules form no import cycle, not even for type annotations."""

import ast
import graphlib
import unittest
from pathlib import Path

from support import (
    PACKAGE,
)


def imported_siblings(path: Path) -> set[str]:
    imports = [node for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))) if isinstance(node, ast.ImportFrom) and node.level]
    return {node.module or alias.name for node in imports for alias in node.names}


class Layers(unittest.TestCase):
    def test_modules_form_no_import_cycle(self) -> None:
        graph = {path.stem: imported_siblings(path) for path in Path(PACKAGE, "holdfast_client").glob("*.py")}
        order = list(graphlib.TopologicalSorter(graph).static_order())
        self.assertLess(order.index("_core"), order.index("_sessions"))
