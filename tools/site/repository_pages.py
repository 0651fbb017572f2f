"""An mdBook preprocessor that adds a page for each file outside docs/ that the manual links to.

The same relative links thus work in the repository and on the site, which needs no code host.
"""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any

DOCS = Path("docs")
# Code blocks match first, so that their contents stay unchanged.
CODE_OR_LINK = re.compile(r"^ *```.*?^ *```|\]\((?P<path>[^)#:\s]+)(?=[#)])", re.M | re.S)

BookItem = dict[str, Any]


def page_of(file: Path) -> Path:
    """Returns the path in the book of a file or directory of the repository."""
    if file.is_relative_to(DOCS):
        page = file.relative_to(DOCS)
    else:
        page = Path("repository", file if file.suffix == ".md" else f"{file}.md")
    return page.with_name("index.md") if page.name == "README.md" else page


def rewrite_links(text: str, file: Path, outside: list[Path]) -> str:
    """Points a file's links at pages of the book, and adds new targets to `outside`."""

    def rewrite(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = Path(os.path.normpath(file.parent / match["path"]))
        if not target.exists():
            sys.exit(f"{file}: the link {match['path']} leads nowhere")
        if not target.is_relative_to(DOCS) and target not in outside:
            outside.append(target)
        return "](" + os.path.relpath(page_of(target), page_of(file).parent)

    return CODE_OR_LINK.sub(rewrite, text)


def rewrite_chapters(items: list[BookItem], outside: list[Path]) -> None:
    for page in (item["Chapter"] for item in items if "Chapter" in item):
        if page["path"]:
            page["content"] = rewrite_links(page["content"], DOCS / page["path"], outside)
        rewrite_chapters(page["sub_items"], outside)


def markdown_of(file: Path, outside: list[Path]) -> str:
    if file.is_dir():
        names = sorted(f"- `{entry.name}`\n" for entry in file.iterdir())
        return f"# {file}\n\nThis directory of the repository contains:\n\n{''.join(names)}"
    text = file.read_text(encoding="utf-8")
    if file.suffix == ".md":
        return rewrite_links(text, file, outside)
    return f"# {file}\n\n````{file.suffix[1:] or 'text'}\n{text.rstrip()}\n````\n"


def chapter(name: str, page: Path, content: str, number: list[int]) -> BookItem:
    """Makes a chapter. The length of its number sets its depth in the sidebar."""
    return {
        "name": name,
        "content": content,
        "number": number,
        "path": str(page),
        "source_path": str(page),
        "sub_items": [],
        "parent_names": [],
    }


def repository_chapter(outside: list[Path]) -> BookItem:
    # The list grows during the loop, because Markdown files link to further files.
    contents = {file: markdown_of(file, outside) for file in outside}
    title = "Files of the repository"
    parent = chapter(title, Path("repository.md"), f"# {title}\n\n", [0])
    for index, file in enumerate(sorted(contents)):
        parent["content"] += f"- [{file}]({page_of(file)})\n"
        child = chapter(str(file), page_of(file), contents[file], [0, index])
        parent["sub_items"].append({"Chapter": child})
    return {"Chapter": parent}


def main() -> None:
    if sys.argv[1:2] == ["supports"]:
        return
    _context, book = json.load(sys.stdin.buffer)
    outside: list[Path] = []
    rewrite_chapters(book["items"], outside)
    book["items"].append(repository_chapter(outside))
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
