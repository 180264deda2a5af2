"""Tests of the reader for TOML and JSON files of users."""

from pathlib import Path

import pytest

from node.io.documents import MAX_DEPTH, decode, parse_json, parse_toml, read_json, read_toml
from node.io.schema import Reader
from node.io.security.revocation import read_revoked


@pytest.mark.parametrize("innermost", ["", "7"])
def test_json_may_have_exactly_the_documented_number_of_levels(innermost: str) -> None:
    parse_json("[" * MAX_DEPTH + innermost + "]" * MAX_DEPTH)
    with pytest.raises(ValueError, match=f"more than {MAX_DEPTH} deep"):
        parse_json("[" * (MAX_DEPTH + 1) + innermost + "]" * (MAX_DEPTH + 1))


@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-be", "cp1252"])
def test_the_way_a_file_was_saved_changes_nothing(tmp_path: Path, encoding: str, end: str) -> None:
    path, title = tmp_path / "file", "Größe – “5 €”"
    path.write_bytes(f'# é\ntitle = """{title}\nb"""\n'.replace("\n", end).encode(encoding))
    assert read_toml(path) == {"title": f"{title}\nb"}
    path.write_bytes(f'{{{end}"title": "{title}"}}{end}'.encode(encoding))
    assert read_json(path) == {"title": title}
    path.write_bytes(f"client/a 1970-01-01T00:00:07Z{end}".encode(encoding))
    assert read_revoked(path) == ({"client/a": 7}, [])


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        ('\na = "Привет"'.encode("cp1251"), "not UTF-8 text in line 2"),
        ('a = "é"\n'.encode() + 'b = "é"'.encode("cp1252"), "not UTF-8 text in line 2"),
        ("a = 1".encode("utf-16")[:-1], "not UTF-16"),
        (b"{\\rtf1", "rich text"),
    ],
)
def test_other_encodings_are_not_guessed(data: bytes, cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        decode(data)


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("“a”", "typographic"),
        ('"a”', "typographic"),
        ("\xa01", "non-breaking space"),
        ("1\u200b", "zero width space"),
        ("\u22121", "minus sign"),
        (r'"C:\Users\anna"', "backslash"),
        ("True", "lower case"),
        ("0,5", "decimal point"),
        ("1 // one", "comments"),
        ("[" * 100_000, "nested too deeply"),
        ("[" * 100 + "]" * 100, "nested too deeply"),
    ],
    ids=lambda text: text[:20],
)
def test_a_syntax_error_names_its_cause(value: str, cause: str) -> None:
    with pytest.raises(ValueError, match=cause):
        parse_toml(f"a = {value}\n")
    with pytest.raises(ValueError, match=cause):
        parse_json(f'{{"a": {value}\n}}')


def test_only_the_dots_of_keys_count_as_nesting() -> None:
    assert len(parse_toml(f"a = [{'0.5, ' * 600}] # {'.' * 600}\nb = '{'.' * 600}'")["a"]) == 600
    with pytest.raises(ValueError, match="nested too deeply"):
        parse_toml('"\u2028".' * 50_000 + "a = 1")


@pytest.mark.parametrize("written", [r'"C:\temp\new"', r"'logs\node.log'"])
def test_a_windows_path_does_not_name_another_file(tmp_path: Path, written: str) -> None:
    reader = Reader(tmp_path)
    assert reader.value(Path, parse_toml(f"file = {written}")["file"], "file") is None
    assert "backslash" in reader.summary()
