"""Checks the built site's links, that every page is listed, and the README's copied figures."""

import re
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from urllib.parse import unquote, urlsplit

DOCS = Path("docs")
SITE = Path("target/site")


@cache
def attributes(page: Path, name: str) -> set[str]:
    return set(re.findall(rf'<[^<>]* (?:{name})="([^"]*)"', page.read_text()))


def broken_links() -> Iterator[str]:
    for page in SITE.rglob("*.html"):
        for link in attributes(page, "href|src"):
            url = urlsplit(link)
            # The page for status 404 has the base "/".
            if url.scheme or link == "/":
                continue
            target = (page.parent / (unquote(url.path) or page.name)).resolve()
            if not target.is_file() or not target.is_relative_to(SITE.resolve()):
                yield f"{page}: the link {link} leads nowhere"
            elif url.fragment and unquote(url.fragment) not in attributes(target, "id"):
                yield f"{page}: the link {link} names no heading"


def unlisted_pages() -> Iterator[str]:
    for listing, pattern in ("SUMMARY.md", "*/**/*.md"), ("README.md", "*/*.md"):
        text = (DOCS / listing).read_text()
        for page in DOCS.glob(pattern):
            if f"]({page.relative_to(DOCS)}" not in text:
                yield f"add {page} to {DOCS / listing}"


def stale_figures() -> Iterator[str]:
    figures = Path("README.md").read_text().split("\n## Figures\n")[1].split("\n## ")[0]
    rates = (DOCS / "dev/benchmarks.md").read_text().replace("/s |", " |")
    summary = (DOCS / "reference/performance.md").read_text()
    for row in re.findall(r"(?:\| [\d,]+ )+\|", figures + summary):
        if row not in rates:
            yield f"README.md or performance.md: benchmarks.md has no row with {row}"
    sources = ("reference/performance.md", "reference/reliability.md")
    duration = re.compile(r"(?:\d+ to )?[\d.]+ m?s\b")
    measured = duration.findall("".join((DOCS / source).read_text() for source in sources))
    for time in duration.findall(figures):
        if time not in measured:
            yield f"README.md: {time} is in neither {' nor '.join(sources)}"


if __name__ == "__main__":
    problems = [*broken_links(), *unlisted_pages(), *stale_figures()]
    if problems:
        sys.exit("\n".join(problems))
