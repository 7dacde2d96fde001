"""What differs on Windows, with `sys.platform` changed. `make test-windows` has the real interpreter."""

import asyncio
import os
import random
import shlex
import sys
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import Mock

import psutil
import pytest

from comun import files, installation, quoting, shell
from comun.config.settings import get_bare_environment
from comun.consumers import describe_problems, list_consumers
from comun.errors import ConfigurationError
from comun.quoting import UserShell
from experimento import environment
from experimento.runs import records
from experimento.stats.requirements import parse_requirement
from experimento.supervision import windows


@pytest.fixture
def on_windows(monkeypatch):
    monkeypatch.setattr(sys, "platform", "win32")
    monkeypatch.setenv("PROMPT", "$P$G")  # as in cmd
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
        ('{"a": "b&c"}', '"{""a"": ""b&c""}"'),
        ("a%OS%", '"a"%"OS%"'),  # a variable
        ("Jos%C3%A9", '"Jos%C3%A9"'),
        ("lost==0", "lost==0"),
        ("runs\\latest", "runs\\latest"),
    ],
)
def test_a_suggested_word_is_quoted_for_cmd(word, quoted):
    assert installation.shell_join(word) == quoted


@pytest.mark.parametrize(
    ("user_shell", "line"),
    [
        (UserShell.CMD, 'set "X=$1" && "my python" "$""a"" b"'),
        (UserShell.POWERSHELL, """$env:X='$1' && & "my python" '$"a" b'"""),
        (UserShell.WINDOWS_POWERSHELL, """$env:X='$1'; if ($?) { & "my python" '"$""a"" b"' }"""),
    ],
)
def test_each_shell_gets_its_own_spelling(monkeypatch, user_shell, line):
    monkeypatch.setattr(quoting, "find_user_shell", lambda: user_shell)
    command = quoting.quote_program("my python") + " " + quoting.quote_argument('$"a" b')
    assert quoting.chain_commands(quoting.spell_export("X", "$1"), command) == line


@pytest.mark.parametrize("user_shell", UserShell)
@pytest.mark.parametrize(
    "words", [("--body", '{"token":"hunter2"}'), ("--password", 'a"hunter2'), ("-H", "Authorization: a$'hunter2")]
)
def test_no_quoting_hides_a_secret_from_the_mask(monkeypatch, user_shell, words):
    monkeypatch.setattr(quoting, "find_user_shell", lambda: user_shell)
    assert "hunter2" not in quoting.join_masked(*words)


@pytest.mark.usefixtures("on_windows")
@pytest.mark.parametrize(
    ("ancestors", "user_shell"),
    [
        (["python.exe", "PowerShell.exe", "cmd.exe"], UserShell.WINDOWS_POWERSHELL),
        (["cmd.exe", "pwsh.exe"], UserShell.CMD),
        (["cmd.exe /C python.bat", "pwsh.exe"], UserShell.POWERSHELL),
        (["explorer.exe"], UserShell.CMD),  # by PROMPT
    ],
)
def test_the_users_shell_is_the_nearest_in_which_one_can_type(monkeypatch, ancestors, user_shell):
    commands = [line.split() for line in ancestors]
    parents = [Mock(**{"name.return_value": words[0], "cmdline.return_value": words}) for words in commands]
    monkeypatch.setattr(psutil.Process, "parents", lambda _process: parents)
    monkeypatch.setattr(quoting, "_find_ancestor_shell", quoting._find_ancestor_shell.__wrapped__)
    assert quoting.find_user_shell() is user_shell


@pytest.mark.usefixtures("on_windows")
@pytest.mark.parametrize(
    ("written", "word"),
    [
        (r"tools\notify.py", r"tools\notify.py"),
        (r'--in="\\server\my share\a"', r"--in=\\server\my share\a"),
        (r"C:\(old)\$a\*.py", r"C:\(old)\$a\*.py"),
        (r"C:\\My\ tools\\a.py", r"C:\My tools\a.py"),
        (r'"say \"hi\""', 'say "hi"'),
        ("tools/notify.py", "tools/notify.py"),
        ("C:\\", "C:\\"),
        (".\\out\\", ".\\out\\"),
        ('"C:\\my data\\"', "C:\\my data\\"),
    ],
)
def test_a_command_keeps_the_backslashes_of_its_paths(written, word):
    assert shell.split_command(f"python {written} {written}") == ["python", word, word]


@pytest.mark.usefixtures("on_windows")
def test_a_path_is_the_same_in_the_spellings_of_windows_and_of_sh():
    chance = random.Random(1)
    for _ in range(300):
        root = chance.choice(["", "\\", "C:\\", "..\\", "\\\\server\\", "\\\\?\\C:\\"])
        path = root + "\\".join(chance.choices(["new", "José", "a b", "c$", ".venv", "1"], k=chance.randint(1, 4)))
        doubled = path.replace("\\", "\\\\")
        spellings = [f'"{path}"', f'"{doubled}"', doubled.replace(" ", "\\ "), shlex.quote(path)]
        if " " not in path:
            spellings.append(path)
        assert shell.split_command(" ".join(spellings)) == [path] * len(spellings)


@pytest.mark.usefixtures("on_windows")
def test_a_command_starts_the_program_on_its_own_path(tmp_path):
    folder = tmp_path / "my bin"
    folder.mkdir()
    for name in ("python.exe", "npm", "npm.cmd"):
        (folder / name).touch()
    assert shell.resolve_command(["python", "a&b"], tmp_path, str(folder)) == (f"{folder}/python.exe", "a&b")
    assert shell.resolve_command(["my bin/npm", "a&b"], tmp_path, "") == f'"{folder}/npm.cmd" "a&b"'
    assert shell.find_program("npm", tmp_path, "") is None
    with pytest.raises(OSError, match="saltos de línea"):
        shell.resolve_command(["npm", "a\nb"], folder, "")


@pytest.mark.usefixtures("on_windows")
def test_the_bare_environment_has_what_a_socket_needs():
    assert get_bare_environment({"SYSTEMROOT": "C:/Windows", "BROKER_URL": "redis://"}) == {"SYSTEMROOT": "C:/Windows"}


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
