"""Settings of the documentation site, which `make docs` builds with Sphinx from the same Markdown files that a repository browser
shows."""

import sys
from pathlib import Path

HERE = Path(__file__).parent
sys.path.insert(0, str(HERE))

project = "Ridethrough"
html_title = "Ridethrough"
root_doc = "README"
include_patterns = ["*.md", "docs/**.md"]
exclude_patterns = [".*", "build", "clusters", "runs", "**/__pycache__"]

extensions = ["myst_parser", "navigation", "sequence_diagram", "source_pages"]
myst_heading_anchors = 4
myst_fence_as_directive = ["mermaid"]
highlight_language = "none"
# Examples in JSON are shortened with `...`, which is not valid JSON, so they cannot be highlighted.
suppress_warnings = ["misc.highlighting_failure"]

html_theme = "pydata_sphinx_theme"
html_theme_options = {
    "logo": {"text": "Ridethrough"},
    "navbar_center": [],
    "search_bar_text": "Search",
    "secondary_sidebar_items": ["page-toc"],
    "footer_start": [],
    "footer_end": [],
}
html_sidebars = {"**": ["all-pages.html"]}
templates_path = ["templates"]
html_static_path = ["static"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_sphinx = False
