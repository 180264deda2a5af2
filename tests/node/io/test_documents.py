"""Tests of the reader for TOML and JSON files of users."""

from pathlib import Path

import pytest

from node.io.documents import MAX_DEPTH, dump, parse_json, parse_toml, read_json, read_toml
from node.io.schema import Reader
from node.io.security.revocation import read_revoked


@pytest.mark.parametrize("innermost", ["", "7"])
def test_json_may_have_exactly_the_documented_number_of_levels(innermost: str) -> None:
    parse_json("[" * MAX_DEPTH + innermost + "]" * MAX_DEPTH)
    with pytest.raises(ValueError, match=f"more than {MAX_DEPTH} deep"):
        parse_json("[" * (MAX_DEPTH + 1) + innermost + "]" * (MAX_DEPTH + 1))


TITLE = "Größe – “5 €”"
LINE_ENDS = ["\n", "\r\n", "\r"]
UNICODE = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-be"]


@pytest.mark.parametrize("end", LINE_ENDS)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_byte_order_mark_and_the_line_ends_change_nothing_in_toml(tmp_path: Path, encoding: str, end: str) -> None:
    path = tmp_path / "file"
    path.write_bytes(f'# é\ntitle = """{TITLE}\nb"""\n'.replace("\n", end).encode(encoding))

    assert read_toml(path) == {"title": f"{TITLE}\nb"}


@pytest.mark.parametrize("end", LINE_ENDS)
@pytest.mark.parametrize("encoding", UNICODE)
def test_json_may_be_in_any_encoding_of_unicode(tmp_path: Path, encoding: str, end: str) -> None:
    path = tmp_path / "file"
    path.write_bytes(f'{{{end}"title": "{TITLE}"}}{end}'.encode(encoding))

    assert read_json(path) == {"title": TITLE}


@pytest.mark.parametrize("end", LINE_ENDS)
@pytest.mark.parametrize("encoding", [*UNICODE, "cp1252"])
def test_no_way_to_save_the_list_undoes_a_revocation(tmp_path: Path, encoding: str, end: str) -> None:
    path = tmp_path / "file"
    path.write_bytes(f"# {TITLE}{end}client/a 1970-01-01T00:00:07Z{end}".encode(encoding))

    assert read_revoked(path) == ({"client/a": 7}, [])


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        ('\na = "Привет"'.encode("cp1251"), "not UTF-8 text in line 2; save it"),
        ('\na = "é"'.encode("cp1252"), "not UTF-8 text in line 2; save it"),
        ('a = "é"\n'.encode("utf-8-sig") + 'b = "é"'.encode("cp1252"), "not UTF-8 text in line 2; save it"),
        *(("a = 1".encode(encoding), "UTF-16, UTF-32.*save it") for encoding in UNICODE[2:]),
        (b"{\\rtf1", "rich text"),
        (b"a = 1\n\x1a", "U[+]001A.*remove it"),
    ],
)
def test_toml_in_another_encoding_is_refused_with_the_cause(tmp_path: Path, data: bytes, cause: str) -> None:
    (tmp_path / "file").write_bytes(data)

    with pytest.raises(ValueError, match=cause):
        read_toml(tmp_path / "file")


@pytest.mark.parametrize(
    ("data", "cause"), [('\n"é"'.encode("cp1252"), "not UTF-8 text in line 2"), ("[1]".encode("utf-16")[:-1], "not UTF-16")]
)
def test_json_that_cannot_be_decoded_is_refused_with_the_cause(tmp_path: Path, data: bytes, cause: str) -> None:
    (tmp_path / "file").write_bytes(data)

    with pytest.raises(ValueError, match=cause):
        read_json(tmp_path / "file")


def test_a_user_can_append_a_table_to_those_that_were_written() -> None:
    faults = [{"kind": "kill"}, {"limits": {"up": 1}}, {}]

    text = dump({"faults": faults, "file": Path("a"), "seed": None}) + '[[faults]]\nkind = "pause"\n'

    assert parse_toml(text) == {"file": "a", "faults": [*faults, {"kind": "pause"}]}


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
