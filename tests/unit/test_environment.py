"""What every program begins with, on a terminal or a file of any encoding."""

import sys
from io import BytesIO, TextIOWrapper

import pytest

from experimento import environment


def test_what_an_encoding_has_no_character_for_is_written_as_what_is_likest_to_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    written = BytesIO()
    for name in ("stdout", "stderr"):
        monkeypatch.setattr(sys, name, TextIOWrapper(written, encoding="cp1252"))
    environment._open_streams()
    sys.stdout.write("99,9\u202f% según ✓☃\n")
    sys.stdout.flush()
    assert written.getvalue().decode("cp1252") == "99,9 % según +?\n"
