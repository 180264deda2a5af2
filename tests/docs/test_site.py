"""Tests of the documentation site (`make docs`)."""

import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import unquote

import pytest
from documented_commands import PAGES, ROOT

pytestmark = pytest.mark.slow


def build(sources: Path, folder: Path) -> subprocess.CompletedProcess[str]:
    """Build a site as `make docs` does."""
    options = ["-c", str(ROOT / "docs/site"), "-d", str(folder / "cache"), "-E", "--quiet", "--fail-on-warning"]
    command = [sys.executable, "-m", "sphinx", *options, str(sources), str(folder / "site")]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("docs")
    done = build(ROOT, folder)
    assert done.returncode == 0, done.stderr
    return folder / "site"


def test_the_site_has_every_page_and_a_search_that_needs_no_server(site: Path) -> None:
    for page in PAGES:
        assert (site / page.relative_to(ROOT)).with_suffix(".html").exists(), page
    index = (site / "searchindex.js").read_text(encoding="utf-8")
    assert "quarantin" in index
    assert "searchindex.js" in (site / "search.html").read_text(encoding="utf-8")
    assert (site / "index.html").exists()


def test_the_site_loads_nothing_from_other_hosts(site: Path) -> None:
    loads = re.compile(r"<(?:script|link|img|iframe|source|object)\b[^>]*?(?:src|href|data)=[\"']?(?:https?:)?//[^>]*>")
    pages = list(site.rglob("*.html"))
    assert len(pages) > len(PAGES)
    for page in pages:
        assert not loads.search(page.read_text(encoding="utf-8")), page
    for style in site.rglob("*.css"):
        assert not re.search(r"(?:url\(|@import )[\"']?(?:https?:)?//", style.read_text(encoding="utf-8")), style


def test_links_to_pages_and_source_files_work_on_the_site(site: Path) -> None:
    for page in site.rglob("*.html"):
        if "_static" in page.parts:
            continue
        for target in re.findall(r'(?:href|src)="([^"#?:]+)[#?"]', page.read_text(encoding="utf-8")):
            assert (page.parent / unquote(target)).exists(), f"{page.relative_to(site)} links to {target}"
    shown = (site / "source/consensus/core.py.html").read_text(encoding="utf-8")
    assert "Ordering rules" in shown


def test_broken_links_fail_the_build(tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/README.md").write_text("# All pages\n\n[Home](../README.md#nowhere)\n", encoding="utf-8")
    (tmp_path / "README.md").write_text("# Home\n\n[Missing](docs/missing.md) and [gone](node/gone.py)\n", encoding="utf-8")
    done = build(tmp_path, tmp_path / "out")
    assert done.returncode != 0
    for target in ("nowhere", "docs/missing.md", "node/gone.py"):
        assert target in done.stderr
