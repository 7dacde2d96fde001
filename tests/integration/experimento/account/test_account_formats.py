"""Exit code, terminal, HTML, JSON, Markdown and JUnit of `account` give one verdict, with the same reasons."""

import html
import json
from xml.etree import ElementTree as ET

import click
import pytest
from click.testing import CliRunner

from experimento.account import collect
from experimento.cli import account, verify
from experimento.exits import Exit
from tests.support.evidence import DONE, FAILED, SENT, declare, run_account, write_journal

ALL_CLEAR, OPEN = "No se perdió nada", "Aún no se sabe todo"
VERDICTS = {Exit.MET: "met", Exit.BROKEN: "broken", Exit.INCONCLUSIVE: "inconclusive"}
GOOD = {"good": DONE}


@pytest.fixture(autouse=True)
def no_pause(monkeypatch):
    monkeypatch.setattr(collect, "_POLL_INTERVAL", 0.01)


def rotate(path):
    path.rename(path.with_name("host.9.tsv"))


def truncate(path):
    path.write_bytes(path.read_bytes()[:-5])


def append_garbage(path):
    path.write_bytes(path.read_bytes() + b"\x00\xff\n")


def empty(path):
    path.write_bytes(b"")


def add_unreadable_host(path):
    path.with_name("other.1.tsv").write_text("not a journal\n")


@pytest.mark.parametrize(
    ("requests", "damage", "witness", "code", "headline", "reason"),
    [
        (GOOD, None, "", Exit.MET, ALL_CLEAR, "1 hecha"),
        (GOOD | {"bad": FAILED}, None, "", Exit.MET, f"{ALL_CLEAR}, pero falló 1 petición", "ValueError"),
        (GOOD | {"gone": SENT}, None, "", Exit.BROKEN, "Se perdió 1 petición", "no llegó a ningún trabajador"),
        ({"twice": DONE + DONE[1:]}, None, "", Exit.BROKEN, "1 petición tuvo efecto dos veces", "por reentrega"),
        ({"bad": FAILED}, None, "echo bad", Exit.BROKEN, "Las fuentes se contradicen en 1 petición", "ValueError"),
        (GOOD, rotate, "", Exit.INCONCLUSIVE, OPEN, "ya dejó sitio a lo nuevo"),
        (GOOD, rotate, "echo good", Exit.INCONCLUSIVE, OPEN, "no están completos"),
        (GOOD, truncate, "", Exit.INCONCLUSIVE, OPEN, "está truncado"),
        (GOOD, append_garbage, "", Exit.INCONCLUSIVE, OPEN, "líneas ilegibles"),
        (GOOD, add_unreadable_host, "", Exit.INCONCLUSIVE, OPEN, "líneas ilegibles"),
        (GOOD, empty, "", Exit.INCONCLUSIVE, OPEN, "ninguna petición"),
        ({"good": DONE[1:]}, None, "", Exit.INCONCLUSIVE, OPEN, "falta la publicación de shop.pay"),
    ],
)
def test_all_formats_agree(requests, damage, witness, code, headline, reason, broker_url, tmp_path):  # noqa: PLR0917
    declare(broker_url)
    journal = write_journal(tmp_path, **requests)
    if damage:
        damage(journal / "host.1.tsv")
    paths = [tmp_path / f"out.{suffix}" for suffix in ("html", "md", "xml")]
    options = [*(["--witness", witness] if witness else []), *(word for path in paths for word in ("--out", path))]
    exit_code, terminal, _fates = run_account(tmp_path, journal, "--broker", broker_url, *options)
    page, markdown, junit = (path.read_text() for path in paths)
    document = json.loads((tmp_path / "account.json").read_text())

    assert (exit_code, document["exit_code"], document["verdict"]) == (code, code, VERDICTS[code])
    assert document["headline"] == headline
    assert f'data-state="{VERDICTS[code]}"' in page
    for text in (terminal, html.unescape(page), html.unescape(markdown)):
        assert headline in text
        assert reason in text
        assert all(note in text for note in document["notes"])
        assert (ALL_CLEAR in text) == (code is Exit.MET)
    suite = ET.fromstring(junit.encode())  # noqa: S314 - our own
    errors, skipped = int(suite.attrib["errors"]), int(suite.attrib["skipped"])
    assert (Exit.BROKEN if errors else Exit.INCONCLUSIVE if skipped else Exit.MET) is code


@pytest.mark.parametrize("command", [account.command, verify.command])
def test_an_empty_list_of_ids_is_refused(command):
    with pytest.raises(click.BadParameter, match="no contiene ningún id"):
        CliRunner().invoke(command, ["--ids", "-"], input="\n", standalone_mode=False, catch_exceptions=False)
