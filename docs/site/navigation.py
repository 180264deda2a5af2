"""Sphinx extension: the navigation of the site has the headings and links of docs/README.md."""

import re
import shutil
from pathlib import Path
from typing import Any

from sphinx.application import Sphinx

INDEX = "docs/README"
HEADING_OR_LINK = re.compile(r"^## (?P<heading>.*)$|\]\((?P<page>[^)#:]+)\.md\)", re.M)


def groups(index: str) -> dict[str, list[str]]:
    """Returns the pages that each section of the index links to. A page belongs to the first section that links to it."""
    found: dict[str, list[str]] = {"": [INDEX]}
    seen = {INDEX, "README"}
    heading = ""
    for match in HEADING_OR_LINK.finditer(index):
        if match["heading"]:
            heading = match["heading"]
            continue
        page = (Path("/docs") / match["page"]).resolve().relative_to("/").as_posix()
        if page not in seen:
            seen.add(page)
            found.setdefault(heading, []).append(page)
    return found


def add_navigation(app: Sphinx, page: str, source: list[str]) -> None:
    """Append a hidden table of contents to the first page. Sphinx reports every page that is missing in it."""
    if page != app.config.root_doc:
        return
    index = (Path(app.srcdir) / f"{INDEX}.md").read_text(encoding="utf-8")
    for heading, pages in groups(index).items():
        caption = f":caption: {heading}\n" if heading else ""
        entries = "\n".join(f"All pages </{page}>" if page == INDEX else f"/{page}" for page in pages)
        source[0] += f"\n```{{toctree}}\n:hidden:\n{caption}\n{entries}\n```\n"


def add_index(app: Sphinx, error: Exception | None) -> None:
    """Copy the first page to index.html, which browsers and web servers open by default."""
    if error is None:
        first = Path(app.outdir) / f"{app.config.root_doc}.html"
        shutil.copyfile(first, first.with_name("index.html"))


def setup(app: Sphinx) -> dict[str, Any]:
    app.connect("source-read", add_navigation)
    app.connect("build-finished", add_index)
    return {"parallel_read_safe": True, "parallel_write_safe": True}
