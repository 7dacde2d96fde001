"""What stands in a list of ids that a person hands over."""

from pathlib import Path

import click
import pytest

from experimento.ids_file import IdsFile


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


@pytest.mark.parametrize("encoding", ["latin-1", "utf-16"])
def test_a_file_in_another_encoding_is_refused_in_a_sentence(encoding: str, tmp_path: Path) -> None:
    (tmp_path / "ids.txt").write_text("año-1\n", encoding)
    with pytest.raises(click.BadParameter, match="no es texto en UTF-8"):
        IdsFile().convert(str(tmp_path / "ids.txt"), None, None)
