"""Draws the output of compare.py as the SVG chart of docs/reference/performance.md.

usage: compare_chart.py RESULTS.txt CHART.svg
"""

import math
import re
import sys
from collections.abc import Iterator
from html import escape
from pathlib import Path

# The label and colour of each broker of compare.py, in the order of the bars.
BROKERS = {
    "one-node": ("duramen, 1 node", "#b45f1b"),
    "three-nodes": ("duramen, 3 nodes", "#e9b583"),
    "kafka-default": ("Kafka, no sync", "#3d5a80"),
    "kafka-synced": ("Kafka, synced", "#9db4d0"),
}
RESULT_LINE = re.compile(rf"(?P<load>.+?) +(?P<broker>{'|'.join(BROKERS)}) +(?P<figures>\w+ \d.*)")
THROUGHPUT = "Throughput: records or transactions per second (higher is better)"
LATENCY = "Latency from producer to consumer: 99th percentile in ms (lower is better)"
FOOTNOTE = "Each load has its own linear scale. Kafka is one broker. The three duramen nodes share one machine."

COLUMNS = 2
# Sizes in pixels.
MARGIN = 20
HEADING_HEIGHT = 32
PANEL_WIDTH = 400
PANEL_HEIGHT = 104
LABEL_WIDTH = 116
BAR_WIDTH_MAX = 200
BAR_HEIGHT = 14
ROW_HEIGHT = 18

# A panel shows one load, and maps each broker to its result. A section maps the names of loads to their panels.
Panel = dict[str, float]
Section = dict[str, Panel]


def parse(output: str) -> dict[str, Section]:
    """Returns the sections by heading. Skips lines that are not results, such as the output of build tools."""
    sections: dict[str, Section] = {}
    for match in RESULT_LINE.finditer(output):
        # A steady load has a fixed rate, so only its latency is of interest.
        heading, figure = (LATENCY, "p99_ms") if match["load"].startswith("steady") else (THROUGHPUT, "rate")
        value = re.search(rf"\b{figure} ([\d,]+\.\d\d)", match["figures"])
        if value is None:
            sys.exit(f"compare_chart: this line has no {figure}: {match[0]}")
        panel = sections.setdefault(heading, {}).setdefault(match["load"], {})
        panel[match["broker"]] = float(value[1].replace(",", ""))
    return sections


def three_significant_digits(value: float) -> str:
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.10g}"


def draw_panel(load: str, panel: Panel, x: int, y: int) -> Iterator[str]:
    yield f'<text x="{x}" y="{y}" font-weight="bold">{escape(load)}</text>'
    largest = max(panel.values()) or 1
    bar_x = x + LABEL_WIDTH
    for broker, (label, colour) in BROKERS.items():
        if broker not in panel:
            continue
        y += ROW_HEIGHT
        width = max(1, round(BAR_WIDTH_MAX * panel[broker] / largest))
        yield f'<text x="{x}" y="{y}">{label}</text>'
        yield f'<rect x="{bar_x}" y="{y - BAR_HEIGHT + 2}" width="{width}" height="{BAR_HEIGHT}" fill="{colour}"/>'
        yield f'<text x="{bar_x + width + 5}" y="{y}">{three_significant_digits(panel[broker])}</text>'


def draw_chart(sections: dict[str, Section]) -> str:
    elements = ["<title>duramen compared with Apache Kafka</title>", '<rect width="100%" height="100%" fill="white"/>']
    y = HEADING_HEIGHT
    for heading, section in sections.items():
        elements.append(f'<text x="{MARGIN}" y="{y}" font-size="17" font-weight="bold">{heading}</text>')
        y += HEADING_HEIGHT
        for index, (load, panel) in enumerate(section.items()):
            row, column = divmod(index, COLUMNS)
            elements += draw_panel(load, panel, MARGIN + column * PANEL_WIDTH, y + row * PANEL_HEIGHT)
        y += math.ceil(len(section) / COLUMNS) * PANEL_HEIGHT + MARGIN // 2
    elements.append(f'<text x="{MARGIN}" y="{y}" fill="#555">{FOOTNOTE}</text>')
    width = MARGIN + COLUMNS * PANEL_WIDTH
    height = y + MARGIN
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
        ' font-family="Helvetica, Arial, sans-serif" font-size="13" fill="#222">'
    )
    return "\n  ".join([opening, *elements]) + "\n</svg>\n"


def main(results: Path, chart: Path) -> None:
    sections = parse(results.read_text())
    if not sections:
        sys.exit(f"compare_chart: {results} has no results of compare.py")
    chart.write_text(draw_chart(sections))


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), Path(sys.argv[2]))
