"""Lets MkDocs build pages that are written to be read in the repository, and lets the search work without a server."""

import json
import logging
import os
import re
from collections import Counter
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files, InclusionLevel
from mkdocs.structure.pages import Page

DOCS = Path(__file__).resolve().parent.parent
ROOT = DOCS.parent
# Text, path and anchor of a link to a file. The text can name a section such as [join].
LINK = re.compile(r"\[((?:[^\[\]]|\[\w+\])+)\]\(([\w./-]+)(#[\w-]+)?\)")
# The indented lines below the first line of a numbered step.
STEP_BODY = re.compile(r"^(\d\. .*\n)((?:   .*\n|\n)+)", re.MULTILINE)

log = logging.getLogger("mkdocs.hooks")


def contents() -> dict[str, dict[Path, str]]:
    """The sections of docs/README.md that list pages, each with the titles of its pages."""
    sections: dict[str, dict[Path, str]] = {}
    heading = ""
    for line in (DOCS / "README.md").read_text(encoding="utf-8").splitlines():
        if line.startswith("## "):
            heading = line.removeprefix("## ")
        elif line.startswith("- ") and (link := LINK.search(line)):
            sections.setdefault(heading, {})[(DOCS / link[2]).resolve()] = link[1]
    return sections


def site_path(source: Path) -> str:
    """Where a file is in the site. Pages such as CHANGELOG.md are in a folder, apart from those of docs/."""
    return str(source.relative_to(DOCS) if source.is_relative_to(DOCS) else "project" / source.relative_to(ROOT))


def on_config(config: MkDocsConfig) -> None:
    config["nav"] = [{"Contents": "README.md"}] + [
        {heading: [{title: site_path(source)} for source, title in pages.items()]}
        for heading, pages in contents().items()
    ]


def on_files(files: Files, config: MkDocsConfig) -> None:
    included = InclusionLevel.INCLUDED
    outside = {site_path(page): page for pages in contents().values() for page in pages if DOCS not in page.parents}
    outside["site/icon.svg"] = ROOT / "node/console/assets/icon.svg"
    for path, source in outside.items():
        files.append(File.generated(config, path, abs_src_path=str(source), inclusion=included))
    (worker,) = (file for file in files if Path(file.src_uri).match("workers/search.*.js"))
    script = f"window.searchWorkerSource = {json.dumps(worker.content_string)};"
    files.append(File.generated(config, "site/search-source.js", content=script, inclusion=included))


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    config.mdx_configs["toc"]["slugify"] = GitHubAnchors()
    # A search should show the page for a task before lists of changes, fields and internals.
    if page.file.src_uri.startswith(("README", "api-reference", "project/", "internals/")):
        page.meta["search"] = {"boost": 0.1}
    elif page.file.src_uri == "troubleshooting.md":
        # The search ranks long sections low, and the error messages are in long tables.
        page.meta["search"] = {"boost": 3}
    markdown = STEP_BODY.sub(spaced_step, markdown)
    return LINK.sub(lambda link: site_link(link, page.file, files), markdown)


def on_page_content(html: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Removes the backslash that a pipe needs in a table. Python-Markdown keeps it in code."""
    return re.sub(r"<td>.*</td>", lambda cell: cell[0].replace(r"\|", "|"), html)


def spaced_step(step: re.Match[str]) -> str:
    """Python-Markdown needs four spaces where CommonMark needs three, and an empty line after a step with a block."""
    return step[1] + re.sub(r"(?m)^ ", "  ", step[2]) + "\n"


def site_link(link: re.Match[str], page: File, files: Files) -> str:
    """The link as the site needs it. A file of the sources that the site lacks is named instead."""
    text, path, anchor = link.groups("")
    target = (Path(str(page.abs_src_path)).parent / path).resolve()
    if not (target.exists() and target.is_relative_to(ROOT)):
        log.warning("%s links to %s, which is not in the repository", page.src_uri, path)
        return text
    if files.get_file_from_path(site_path(target)) is None:
        return f"{text} (`{target.relative_to(ROOT)}` in the sources)"
    return f"[{text}]({os.path.relpath(site_path(target), Path(page.src_uri).parent)}{anchor})"


class GitHubAnchors:
    """Names the headings of one page as GitHub does, so that a link works in both places."""

    def __init__(self) -> None:
        self.seen: Counter[str] = Counter()

    def __call__(self, heading: str, separator: str) -> str:
        name = re.sub(r"[^\w -]", "", heading.lower()).replace(" ", separator)
        earlier = self.seen[name]
        self.seen[name] += 1
        return f"{name}-{earlier}" if earlier else name
