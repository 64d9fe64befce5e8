"""MkDocs hooks that publish pages which are written for GitHub.

The site has the layout of the repository, so a relative link between two pages works in both places. Each warning fails
the strict build.
"""

import logging
import posixpath
import re
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urldefrag, urljoin

from mkdocs.config.base import Config
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[2]
INDEX = "docs/README.md"
# These pages are published, but not in the navigation. CONTRIBUTING.md lists them.
CONTRIBUTOR_PAGES = ("CONTRIBUTING.md", "ARCHITECTURE.md", "docs/design/", "docs/invariants.md")
PAGE_LINK = re.compile(r"\[([^\]]+)\]\(([^)#:\s]+\.md)\)")
RELATIVE_TARGET = re.compile(r"(?<=\]\()[^)#:\s]+(?=[)#])")
LIST_MARKER = re.compile(r"(-|\d+\.) ")

log = logging.getLogger("mkdocs.hooks")


def resolve(page: str, target: str) -> str:
    """Returns the path in the repository of a page's relative link."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(page), target))


def on_config(config: Config) -> None:
    """Builds the navigation from the index: a tab for each heading, and a section for each row of its table."""
    start, *tabs = (ROOT / INDEX).read_text(encoding="utf-8").split("\n## ")
    listed: set[str] = set()

    def entries(text: str) -> Iterator[dict[str, str]]:
        for title, target in PAGE_LINK.findall(text):
            path = resolve(INDEX, target)
            if path not in listed:
                listed.add(path)
                yield {(title[0].upper() + title[1:]).replace("`", ""): path}

    config["nav"] = [{"Start": [{"Kith": "README.md"}, *entries(start), {"All pages": INDEX}]}]
    for tab in tabs:
        heading, *lines = tab.splitlines()
        rows = [line for line in lines if line.startswith("|") and PAGE_LINK.search(line)]
        config["nav"].append({heading: [{row.split("|")[1].strip(): list(entries(row))} for row in rows]})


def on_files(files: Files, config: Config) -> Files:
    """Adds the pages at the root of the repository, and keeps the others under docs/."""

    def is_in_docs(file: File) -> bool:
        return Path(file.abs_src_path).is_relative_to(config["docs_dir"])

    paths = [page.name for page in ROOT.glob("*.md")] + config["extra_css"]
    paths += ["docs/" + file.src_uri for file in files if is_in_docs(file)]
    sources = [File(path, str(ROOT), config["site_dir"], config["use_directory_urls"]) for path in paths]
    return Files(sources + [file for file in files if not is_in_docs(file)])


def search_weight(path: str) -> float:
    """Ranks symptoms first, and the pages for contributors last. Material 8.2 ignores the weight."""
    if path == "docs/operations/troubleshooting.md":
        return 3
    return 0.2 if path.startswith(CONTRIBUTOR_PAGES) else 1


def on_page_markdown(markdown: str, page: Page, config: Config, files: Files) -> str:
    """Sends links to source files to GitHub, adapts the lists, and sets the page's weight in searches."""
    page.meta["search"] = {"boost": search_weight(page.file.src_uri)}

    def link(match: re.Match[str]) -> str:
        path = resolve(page.file.src_uri, match[0])
        is_only_in_repository = path not in files.src_uris and (ROOT / path).exists()
        return f"{config['extra']['repository']}/blob/main/{path}" if is_only_in_repository else match[0]

    return "\n".join(indent_lists(RELATIVE_TARGET.sub(link, markdown).splitlines()))


def indent_lists(lines: list[str]) -> Iterator[str]:
    """Indents the content of list items by four spaces per level, as Python-Markdown requires.

    GitHub aligns the content with the item's text instead. It also needs no empty line after an item of several blocks.
    """
    columns: list[int] = []  # where the content of each open item starts
    block_depth = 0  # the number of items that were open at the start of the current block
    in_code = after_empty_line = False
    for line in lines:
        text = line.lstrip(" ")
        indent = len(line) - len(text)
        while text and columns and indent < columns[-1]:
            columns.pop()
        marker = None if in_code else LIST_MARKER.match(text)
        if marker and len(columns) < block_depth and not after_empty_line:
            yield ""
            after_empty_line = True
        if after_empty_line:
            block_depth = len(columns)
        yield "    " * len(columns) + line[columns[-1]:] if columns else line
        if marker:
            columns.append(indent + marker.end())
        in_code ^= text.startswith("```")
        after_empty_line = not text


def on_page_content(html: str, page: Page, config: Config, files: Files) -> str:
    """Removes the backslash that GitHub needs before a pipe in a table's code span."""
    return re.sub(r"<td.*</td>", lambda cell: cell[0].replace(r"\|", "|"), html)


def on_env(env: object, config: Config, files: Files) -> None:
    """Checks the rendered pages for two faults that MkDocs 1.4 accepts: an unlisted page, and a missing anchor."""
    pages = {urljoin("/", file.url): file.page for file in files.documentation_pages()}
    for url, page in pages.items():
        if page.parent is None and not page.file.src_uri.startswith(CONTRIBUTOR_PAGES):
            log.warning("%s is not listed in %s", page.file.src_uri, INDEX)
        for href in re.findall(r'href="([^":]*#[^"]+)"', page.content):
            target, anchor = urldefrag(urljoin(url, href))
            if target not in pages or f'id="{anchor}"' not in pages[target].content:
                log.warning("%s links to the missing anchor %s", page.file.src_uri, href)
