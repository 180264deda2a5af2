"""Tests the transcripts in `transcripts/`. These files contain commands for simulated servers, and what the servers' protocol
cores do in response. `pytest tests/consensus/test_transcripts.py --rewrite` updates them after a change of a core."""

import re
from pathlib import Path

import pytest
from transcript import Session

FOLDER = Path(__file__).parent / "transcripts"
DOCS = Path(__file__).parents[2] / "docs"


def told(text: str) -> str:
    """Returns a transcript with the comments and commands of `text`, and the output that the cores produce today."""
    session, lines = Session(), []
    for line in text.splitlines():
        if line.startswith("$ "):
            lines += [line, *session.run(line[2:])]
        elif line.startswith("#") or not line:
            lines.append(line)
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("path", sorted(FOLDER.glob("*.txt")), ids=lambda path: path.stem)
def test_the_output_in_a_transcript_is_what_the_cores_produce(path: Path, request: pytest.FixtureRequest) -> None:
    text = path.read_text(encoding="utf-8")
    today = told(text)
    if request.config.getoption("--rewrite"):
        path.write_text(today, encoding="utf-8")
    else:
        assert text == today, "if the new output is right, run this test with --rewrite and check the changes to the file"


def test_every_quote_of_a_transcript_in_the_docs_is_correct() -> None:
    transcripts = [path.read_text(encoding="utf-8") for path in FOLDER.glob("*.txt")]
    quotes = [
        quote
        for page in DOCS.rglob("*.md")
        for quote in re.findall(r"^```text\n(\$ [a-z]+ .*?)^```$", page.read_text(encoding="utf-8"), re.M | re.S)
    ]
    assert quotes
    for quote in quotes:
        assert any(quote in text for text in transcripts), quote
