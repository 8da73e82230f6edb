"""Measured figures and their targets."""

import math
from dataclasses import dataclass


@dataclass(frozen=True)
class Figure:
    name: str
    value: float
    minimum: float = -math.inf
    maximum: float = math.inf

    @property
    def is_met(self) -> bool:
        return self.minimum <= self.value <= self.maximum

    def __str__(self) -> str:
        target = f"at least {self.minimum:g}" if self.maximum == math.inf else f"at most {self.maximum:g}"
        return f"{self.name} = {round(self.value, 3):g} (target: {target})"
