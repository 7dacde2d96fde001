"""Parsing of `--ids` files."""

import uuid
from pathlib import Path

import click
import pytest

from experimento.cli.options.ids import IdsFile


@pytest.mark.parametrize(
    ("content", "ids"),
    [
        (b"one\ntwo\n\n one\n", ["one", "two"]),
        (b"\xef\xbb\xbfone\r\ntwo", ["one", "two"]),  # Windows
        ("año-1\n".encode(), ["año-1"]),
    ],
)
def test_each_line_is_an_id(content: bytes, ids: list[str], tmp_path: Path) -> None:
    (tmp_path / "ids.txt").write_bytes(content)
    assert IdsFile().convert(str(tmp_path / "ids.txt"), None, None) == ids


@pytest.mark.parametrize("content", [b"", b"\n  \r\n", b"\xef\xbb\xbf"])
def test_a_file_without_ids_is_refused(content, tmp_path):
    (tmp_path / "ids.txt").write_bytes(content)
    with pytest.raises(click.BadParameter, match="no contiene ningún id"):
        IdsFile().convert(str(tmp_path / "ids.txt"), None, None)


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16"])
def test_a_file_from_windows_is_read(encoding: str, tmp_path: Path) -> None:
    (tmp_path / "ids.txt").write_text("año-1\n", encoding)
    assert IdsFile().convert(str(tmp_path / "ids.txt"), None, None) == ["año-1"]


def test_the_spellings_of_a_uuid_are_one_canonical_id(tmp_path):
    value = uuid.UUID(int=7**45)
    (tmp_path / "ids.txt").write_text(f"id\n{value.hex.upper()}\n{{{value}}}\n{value.urn}\n")
    assert IdsFile().convert(str(tmp_path / "ids.txt"), None, None) == [str(value)]


@pytest.mark.parametrize(("name", "cause"), [("missing", "no existe"), ("sheet.xlsx", "no es texto")])
def test_a_file_that_cannot_be_read_is_refused_by_name(name, cause, tmp_path):
    (tmp_path / "sheet.xlsx").write_bytes(b"PK\x03\x04\x14\0\0\0")
    with pytest.raises(click.BadParameter, match=f"{name}: {cause}"):
        IdsFile().convert(str(tmp_path / name), None, None)
