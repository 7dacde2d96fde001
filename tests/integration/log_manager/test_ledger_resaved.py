"""The two text files after an editor saved them again, and `verify` on files too large or too foreign to compare."""

import codecs
import os
import threading
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from comun.ledger_format import ANSWERS, LOGS
from experimento.reconciliation.verify import reconcile_directory
from experimento.runs.trails import LedgerUnreadable
from log_manager import files
from log_manager.ledger import Ledger
from tests.support.ledger import FILES, aside, kill_a_writer, lines_of, read_lines, receive, statuses_of

PLAIN = "[2026-01-02 03:04:05.000006] - Otro - ¿campaña?"


def crlf(text: str) -> str:
    return text.replace("\n", "\r\n")


FORMS: dict[str, Callable[[str], bytes]] = {
    "crlf": lambda text: crlf(text).encode(),
    "cr": lambda text: text.replace("\n", "\r").encode(),  # the size does not change
    "bom": lambda text: text.encode("utf-8-sig"),
    "notepad": lambda text: crlf(text[:-1]).encode("utf-8-sig"),
    "powershell": lambda text: codecs.BOM_UTF16_LE + crlf(text + "\n").encode("utf-16-le"),
    "utf-16-be without bom": lambda text: text.encode("utf-16-be"),
    "cp1252": lambda text: text.encode("cp1252"),
    "newline dropped": lambda text: text[:-1].encode(),
    "newline added": lambda text: (text + "\n").encode(),
}


def resave(path: Path, form: str, *, by_rename: bool = False, edit: Callable[[str], str] = str) -> None:
    target = path.with_name("saving") if by_rename else path
    target.write_bytes(FORMS[form](edit(path.read_text(encoding="utf-8"))))
    target.replace(path)


def findings(directory: Path) -> dict[str, int]:
    report = reconcile_directory(directory, list)
    assert report.archived == 0
    return {kind.value: count for kind, count in report.counts.items() if count}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("by_rename", [False, True])
@pytest.mark.parametrize("restart", [False, True])
def test_a_resaved_file_verifies_and_is_continued(
    ledger: Ledger, tmp_path: Path, form: str, by_rename: bool, restart: bool
) -> None:
    receive(ledger, 1, 2)
    ledger.record_plain("task", PLAIN + "\n")
    for name in FILES:
        resave(tmp_path / name, form, by_rename=by_rename)
    assert findings(tmp_path) == {}
    assert reconcile_directory(tmp_path, list).notes == ()
    with closing(Ledger(tmp_path) if restart else ledger) as writer:
        receive(writer, 2, 3)
    assert sorted(read_lines(tmp_path / LOGS)) == sorted([*lines_of(1, 2, 3), PLAIN])
    assert read_lines(tmp_path / ANSWERS) == statuses_of(1, 2, 3)
    assert aside(tmp_path, LOGS) + aside(tmp_path, ANSWERS) == []
    assert findings(tmp_path) == {}


@pytest.mark.parametrize("form", ["crlf", "powershell"])
@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize(
    ("edit", "expected"),
    [
        (lambda text: text.partition("\n")[2], {"lost": 1}),
        (lambda text: text[:-2] + "x\n", {"altered": 1}),
        (lambda text: text + "una nota\n", {"unexpected": 1}),
    ],
)
def test_an_edit_saved_in_another_format_is_a_finding(
    ledger: Ledger, tmp_path: Path, *, form: str, name: str, edit: Callable[[str], str], expected: dict[str, int]
) -> None:
    receive(ledger, 1, 2, 3)
    resave(tmp_path / name, form, edit=edit)
    assert findings(tmp_path) == expected
    receive(ledger, 4)
    assert findings(tmp_path) == expected


@pytest.mark.parametrize("form", ["crlf", "powershell", "newline dropped", "newline added"])
@pytest.mark.parametrize("kept", [20, -1])
def test_a_resave_after_a_kill_neither_loses_nor_repeats(ledger: Ledger, tmp_path: Path, form: str, kept: int) -> None:
    receive(ledger, 0)
    kill_a_writer(tmp_path, LOGS, kept)
    resave(tmp_path / LOGS, form)
    assert findings(tmp_path) == {}
    receive(ledger, 1, 2)
    assert sorted(read_lines(tmp_path / LOGS)) == lines_of(0, 1, 2)
    assert aside(tmp_path, LOGS) == []


def test_a_committed_answer_equal_to_the_unwritten_block_survives_a_resave(ledger: Ledger, tmp_path: Path) -> None:
    receive(ledger, 4, 5)
    kill_a_writer(tmp_path, ANSWERS, 0)
    resave(tmp_path / ANSWERS, "crlf")
    receive(ledger, 1, 2)
    assert read_lines(tmp_path / ANSWERS) == statuses_of(4, 5, 1, 2)


@pytest.mark.parametrize("text", ["campaña", "¿5 €?"])
def test_cp1252_is_found_in_the_middle_of_a_large_file(ledger: Ledger, tmp_path: Path, text: str) -> None:
    receive(ledger, *range(2_000))
    ledger.record_plain("task", f"[hoy] - Otro - {text}\n")
    receive(ledger, *range(2_000, 4_000))
    resave(tmp_path / LOGS, "cp1252")
    assert findings(tmp_path) == {}
    receive(ledger, 4_000)
    assert text in (tmp_path / LOGS).read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("added", "expected"),
    [
        ("dejó\r\n".encode("cp1252"), "dejó\n".encode()),
        ("dejó\r\n".encode("utf-16-le") * 9, None),  # PowerShell's `>>`
        ("año de campañ".encode()[:-1] + b"\n", None),  # a cut character
    ],
)
def test_a_log_in_two_encodings_is_converted_by_line_or_left_alone(
    ledger: Ledger, tmp_path: Path, added: bytes, expected: bytes | None
) -> None:
    start = "otra campaña\n".encode()
    (tmp_path / LOGS).write_bytes(start + added)
    receive(ledger, 1)
    assert (tmp_path / LOGS).read_bytes().startswith(start + (expected or added))
    assert findings(tmp_path) == {}


@pytest.mark.parametrize("form", ["crlf", "powershell", "cp1252"])
def test_a_file_from_before_the_first_start_is_continued_in_one_encoding(
    ledger: Ledger, tmp_path: Path, form: str
) -> None:
    (tmp_path / LOGS).write_bytes(FORMS[form]("otra campaña\n"))
    receive(ledger, 1)
    lines = [line for line in read_lines(tmp_path / LOGS) if line]
    assert (lines[0], sorted(lines[1:])) == ("otra campaña", lines_of(1))
    assert findings(tmp_path) == {}


@pytest.mark.parametrize("form", ["crlf", "bom", "newline added"])
def test_foreign_text_that_an_older_release_left_unconverted_may_change_its_length(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, form: str
) -> None:
    (tmp_path / LOGS).write_bytes(b"de otro\r\nexperimento\r\n")
    with monkeypatch.context() as patch, closing(Ledger(tmp_path)) as older:
        patch.setattr(files, "is_resaved", lambda *_args: False)
        receive(older, 1)
    assert findings(tmp_path) == {}
    resave(tmp_path / LOGS, form)
    assert findings(tmp_path) == {}
    with closing(Ledger(tmp_path)) as ledger:
        receive(ledger, 2)
    assert findings(tmp_path) == {}


def test_a_file_is_not_taken_for_rotated_while_an_editor_rewrites_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(Ledger(tmp_path, quiet=0.001)) as ledger:
        receive(ledger, 1)
        saved, sleep = FORMS["crlf"]((tmp_path / LOGS).read_text()), time.sleep
        halves, writer = [saved[:50], saved[50:]], threading.current_thread()
        with (tmp_path / LOGS).open("wb", buffering=0) as editor:

            def write_while_waiting(seconds: float) -> None:
                if halves and threading.current_thread() is writer:
                    editor.write(halves.pop(0))
                sleep(seconds)

            monkeypatch.setattr(time, "sleep", write_while_waiting)
            receive(ledger, 2)
    assert sorted(read_lines(tmp_path / LOGS)) == lines_of(1, 2)
    assert findings(tmp_path) == {}


def test_damaged_utf16_is_refused_by_verify_and_kept_whole_by_the_log_manager(ledger: Ledger, tmp_path: Path) -> None:
    receive(ledger, 1)
    damaged = FORMS["powershell"]((tmp_path / LOGS).read_text())[:-1]
    (tmp_path / LOGS).write_bytes(damaged)
    with pytest.raises(LedgerUnreadable, match=r"logs\.txt.*UTF-16"):
        findings(tmp_path)
    receive(ledger, 2)
    assert (tmp_path / "logs.txt.sin-convertir-1").read_bytes() == damaged
    assert sorted(read_lines(tmp_path / LOGS)) == lines_of(2)


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize(
    ("added", "size", "cause"),
    [
        (b"", 3 << 30, "256 MiB"),  # a sparse file
        (b"", 20 << 20, "una línea de más de 16 MiB"),
        (b"x\n" * 1_100_000, 0, "que el log manager no escribió"),
    ],
    ids=["3 GB", "endless line", "many lines"],
)
def test_verify_refuses_too_much_foreign_text(
    ledger: Ledger, tmp_path: Path, *, name: str, added: bytes, size: int, cause: str
) -> None:
    receive(ledger, 1)
    with (tmp_path / name).open("ab") as file:
        file.write(added)
    if size:
        os.truncate(tmp_path / name, size)
    with pytest.raises(LedgerUnreadable, match=f"{name}.*{cause}"):
        findings(tmp_path)


def test_a_file_with_every_line_padded_is_edited_not_rotated(ledger: Ledger, tmp_path: Path) -> None:
    receive(ledger, 1)
    resave(tmp_path / LOGS, "crlf", edit=lambda text: text.replace("\n", " \n"))
    assert findings(tmp_path) == {"altered": 5}
