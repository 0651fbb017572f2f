"""A measured value and its limit."""

import math
from dataclasses import dataclass


@dataclass(frozen=True)
class Figure:
    name: str
    value: float
    at_least: float = -math.inf
    at_most: float = math.inf

    def misses_limit(self) -> bool:
        return not self.at_least <= self.value <= self.at_most

    def __str__(self) -> str:
        text = f"{self.value:9,.2f}  {self.name}"
        for kind, limit in (("at least", self.at_least), ("at most", self.at_most)):
            if math.isfinite(limit):
                text += f" [{kind} {limit:,}: {'MISSED' if self.misses_limit() else 'ok'}]"
        return text
