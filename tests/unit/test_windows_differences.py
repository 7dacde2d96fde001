"""What differs on Windows, with `sys.platform` changed. `make test-windows` has the real interpreter."""

import asyncio
import os
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest

from comun import files, installation
from comun.consumers import describe_problems, list_consumers
from comun.errors import ConfigurationError
from experimento import environment
from experimento.runs import records
from experimento.stats.requirements import parse_requirement
from experimento.supervision import windows


@pytest.fixture
def on_windows(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")
    monkeypatch.setattr(installation.shutil, "which", lambda _name: None)


@pytest.mark.usefixtures("on_windows")
@pytest.mark.parametrize(
    ("word", "quoted"),
    [
        ("service>=99%", '"service>=99%"'),  # a redirection
        ("http://h/vote?a=6&b=7", '"http://h/vote?a=6&b=7"'),  # two commands
        ("10/s,20/s", '"10/s,20/s"'),  # a list, in PowerShell
        ("C:\\José Muñoz\\", '"C:\\José Muñoz\\\\"'),  # the last backslash would escape the quote
        ("", '""'),
        ("lost==0", "lost==0"),
        ("runs\\latest", "runs\\latest"),
    ],
)
def test_a_suggested_word_is_quoted_for_cmd_and_powershell(word, quoted):
    assert installation.shell_join(word) == quoted


@pytest.mark.usefixtures("on_windows")
def test_advice_fits_a_windows_console():
    with pytest.raises(ConfigurationError, match='por ejemplo: "service>=99%"'):
        parse_requirement("service")
    assert describe_problems(list_consumers([], 0.0, ()))[-1].endswith("pulse Esc.")


@pytest.mark.usefixtures("on_windows")
def test_hints_name_the_python_of_the_venv_by_its_relative_path(monkeypatch):
    monkeypatch.setattr(sys, "executable", str(Path.cwd() / "venv/Scripts/python.exe"))
    assert installation.invoked_command("__main__.py", "/base/python.exe") == "venv/Scripts/python.exe -m experimento"


def test_redirected_verdicts_keep_different_signs():
    error = UnicodeEncodeError("cp1252", "✓✕≈", 0, 3, "not in the code page")
    assert environment._closest_ascii(error) == ("+x~", 3)


@pytest.mark.usefixtures("on_windows")
def test_latest_is_a_file_even_after_a_link_of_an_earlier_release(tmp_path):
    (tmp_path / "old").mkdir()
    (tmp_path / "latest").symlink_to("old")
    for name in ("first", "second"):
        folder = records.make_folder(tmp_path, name, datetime.now(UTC))
        assert not (tmp_path / "latest").is_symlink()
        assert records.find_folder(tmp_path / "latest") == folder


@pytest.mark.usefixtures("on_windows")
def test_a_replace_waits_for_a_reader_but_not_forever(tmp_path, monkeypatch):
    refusals = [PermissionError(), PermissionError()]

    def replace_unless_open(source, target):
        if refusals:
            raise refusals.pop()
        source.rename(target)

    monkeypatch.setattr(Path, "replace", replace_unless_open)
    files.replace(tmp_path / "state", "new")
    assert (tmp_path / "state").read_text() == "new"
    refusals.append(PermissionError())
    with pytest.raises(PermissionError):
        files.rename_over(tmp_path / "state", tmp_path / "other", timeout=0)


def test_a_thread_passes_on_the_output_without_carriage_returns():
    async def read_all():
        output, write_end = os.pipe()
        chunks = asyncio.Queue()
        windows.read_output(output, 4, chunks.put_nowait)  # one chunk is a lone CR
        os.write(write_end, b"one\r\ntwo\r\r\r\r\n")
        os.close(write_end)
        text = b""
        while chunk := await chunks.get():
            text += chunk
        os.close(output)
        return text

    assert asyncio.run(read_all()) == b"one\ntwo\n"
