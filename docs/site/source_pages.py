"""Sphinx extension: a link to a file or folder of the repository leads to a page that shows it."""

from collections.abc import Iterator
from html import escape
from pathlib import Path
from typing import Any

from docutils import nodes
from pygments.lexers import get_lexer_for_filename
from pygments.util import ClassNotFound
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.util.osutil import relative_uri

FOLDER = "source"


def link_to_sources(app: Sphinx, page: nodes.document) -> None:
    """Replace links to text files and folders. Sphinx handles the others: it offers binary files as downloads, and reports links
    that lead nowhere."""
    root = Path(app.srcdir)
    links = [*page.findall(addnodes.download_reference), *page.findall(addnodes.pending_xref)]
    for link in links:
        if link.get("reftype") != "myst" or link.get("refdomain"):
            continue
        target = (root / app.env.docname).parent.joinpath(link["reftarget"]).resolve()
        if not target.is_relative_to(root) or not (target.is_dir() or is_text(target)):
            continue
        shown = target.relative_to(root).as_posix()
        uri = relative_uri(app.builder.get_target_uri(app.env.docname), app.builder.get_target_uri(f"{FOLDER}/{shown}"))
        link.replace_self(nodes.reference("", "", *link.children, refuri=uri, internal=True))
        sources(app).update([shown, *(file.relative_to(root).as_posix() for file in contents(target))])


def is_text(file: Path) -> bool:
    return file.is_file() and b"\0" not in file.read_bytes()


def contents(folder: Path) -> list[Path]:
    """Returns the folders and text files in a folder and below it."""
    paths = [path for path in sorted(folder.rglob("*")) if "__pycache__" not in path.parts]
    return [path for path in paths if path.is_dir() or is_text(path)]


def sources(app: Sphinx) -> set[str]:
    """Returns the paths of all files and folders that get a page. The caller may add paths to this set."""
    found: set[str] = app.env.__dict__.setdefault("ridethrough_sources", set())
    return found


def source_pages(app: Sphinx) -> Iterator[tuple[str, dict[str, Any], str]]:
    for path in sorted(sources(app)):
        shown = Path(app.srcdir) / path
        body = listing(shown) if shown.is_dir() else highlighted(app, shown)
        yield f"{FOLDER}/{path}", {"title": path, "body": f"<h1>{escape(path)}</h1>\n{body}"}, "page.html"


def listing(folder: Path) -> str:
    names = [path.name for path in contents(folder) if path.parent == folder]
    return "<ul>" + "".join(f'<li><a href="{folder.name}/{name}.html">{escape(name)}</a></li>' for name in names) + "</ul>"


def highlighted(app: Sphinx, file: Path) -> str:
    try:
        language = get_lexer_for_filename(file.name).aliases[0]
    except ClassNotFound:
        language = "text"
    text = file.read_text(encoding="utf-8")
    return str(app.builder.highlighter.highlight_block(text, language, linenos="inline"))  # type: ignore[attr-defined]


def setup(app: Sphinx) -> dict[str, Any]:
    # This priority runs `link_to_sources` before Sphinx collects the files that pages offer as downloads.
    app.connect("doctree-read", link_to_sources, priority=100)
    app.connect("html-collect-pages", source_pages)
    return {"parallel_read_safe": False, "parallel_write_safe": True}
