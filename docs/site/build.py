"""Builds the manual's site with Zensical, from pages that are written to be read in the repository."""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
DOCS = HERE.parent
ROOT = DOCS.parent
# Text, path and anchor of a link to a file. The text can name a section such as [join].
LINK = re.compile(r"\[((?:[^\[\]]|\[\w+\])+)\]\(([\w./-]+)(#[\w-]+)?\)")
# The indented lines below the first line of a numbered step.
STEP_BODY = re.compile(r"^(\d\. .*\n)((?:   .*\n|\n)+)", re.MULTILINE)
TABLE_ROW = re.compile(r"^\|.*", re.MULTILINE)
# The search has no weights for pages, so contents, changelog and internals would come before the page for a task.
NOT_SEARCHED = ("README.md", "project/", "internals/")

# The headings of docs/README.md, each with its pages and their titles.
Contents = dict[str, dict[Path, str]]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", nargs="?", type=Path, default=ROOT / "target/manual", help="default: target/manual")
    out = parser.parse_args().out

    contents = read_contents()
    with tempfile.TemporaryDirectory() as directory:
        project = Path(directory)
        copy_sources(contents, project / "docs")
        write(project / "zensical.toml", read(HERE / "zensical.toml") + navigation(contents))
        if subprocess.run([sys.executable, "-m", "zensical", "build", "--strict"], cwd=project).returncode != 0:
            sys.exit("error  the site was not built")

        (worker,) = project.glob("site/assets/javascripts/workers/search.*.js")
        write(project / "site/site/search-source.js", f"window.searchWorkerSource = {json.dumps(read(worker))};")
        shutil.copytree(project / "site", out, dirs_exist_ok=True)
    print(f"Open {out / 'index.html'}")


def read_contents() -> Contents:
    contents: Contents = {}
    heading = ""
    for line in read(DOCS / "README.md").splitlines():
        if line.startswith("## "):
            heading = line.removeprefix("## ")
        elif line.startswith("- ") and (link := LINK.search(line)):
            contents.setdefault(heading, {})[(DOCS / link[2]).resolve()] = link[1]
    return contents


def navigation(contents: Contents) -> str:
    """The contents as TOML."""
    toml = '[[project.nav]]\nContents = "README.md"\n'
    for heading, pages in contents.items():
        entries = (f"{{ {json.dumps(title)} = {json.dumps(site_path(page))} }}" for page, title in pages.items())
        toml += f"[[project.nav]]\n{json.dumps(heading)} = [{', '.join(entries)}]\n"
    return toml


def copy_sources(contents: Contents, copy: Path) -> None:
    shutil.copytree(DOCS / "images", copy / "images")
    (copy / "site").mkdir()
    for asset in (HERE / "manual.css", HERE / "iframe-worker.js", ROOT / "node/console/assets/icon.svg"):
        shutil.copy(asset, copy / "site")

    pages = {DOCS / "README.md"}.union(*contents.values())
    for page in pages:
        write(copy / site_path(page), site_markdown(page, pages))


def site_path(source: Path) -> str:
    """Where a file is in the site. Pages such as CHANGELOG.md are in a folder, apart from those of docs/."""
    return str(source.relative_to(DOCS) if source.is_relative_to(DOCS) else "project" / source.relative_to(ROOT))


def site_markdown(page: Path, pages: set[Path]) -> str:
    markdown = STEP_BODY.sub(spaced_step, read(page))
    markdown = TABLE_ROW.sub(plain_pipes, markdown)
    markdown = LINK.sub(lambda link: site_link(link, page, pages), markdown)
    if site_path(page).startswith(NOT_SEARCHED):
        return "---\nsearch: { exclude: true }\n---\n" + markdown
    return markdown


def plain_pipes(row: re.Match[str]) -> str:
    """Removes the backslash that a pipe needs in a table. Python-Markdown keeps it in code."""
    return re.sub(r"`[^`]*`", lambda code: code[0].replace(r"\|", "|"), row[0])


def spaced_step(step: re.Match[str]) -> str:
    """Python-Markdown needs four spaces where CommonMark needs three, and an empty line after a step with a block."""
    return step[1] + re.sub(r"(?m)^ ", "  ", step[2]) + "\n"


def site_link(link: re.Match[str], page: Path, pages: set[Path]) -> str:
    """The link as the site needs it. A file of the sources that the site lacks is named instead."""
    text, path, anchor = link.groups("")
    target = (page.parent / path).resolve()
    if not (target.exists() and target.is_relative_to(ROOT)):
        sys.exit(f"error  {page.relative_to(ROOT)} links to {path}, which is not in the repository")
    if target not in pages and target.parent != DOCS / "images":
        return f"{text} (`{target.relative_to(ROOT)}` in the sources)"
    return f"[{text}]({os.path.relpath(site_path(target), Path(site_path(page)).parent)}{anchor})"


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
