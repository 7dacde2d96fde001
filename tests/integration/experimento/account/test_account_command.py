"""`python -m experimento account` with what people give it: each mistake is one sentence that says what to do."""

import json
import re
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest
from click.testing import CliRunner, Result

from celery_accounting.event import compose
from comun.errors import StoreUnavailable
from experimento.account.collect import AccountQuery, wait_for_account
from experimento.account.witnesses.lines import CommandWitness
from experimento.cli.account import command
from experimento.exits import Exit
from experimento.journal.reader import Journals
from tests.support.evidence import declare

pytestmark = pytest.mark.usefixtures("_declared")
WHOLE = ("published", "received", "started", "finished")


def typed(*words: str, broker: str) -> Result:
    return CliRunner().invoke(command, ["--broker", broker, *words], standalone_mode=False)


@pytest.fixture
def _declared(broker_url: str) -> None:
    """The application has used this broker."""
    declare(broker_url)


@pytest.fixture
def journal(tmp_path: Path) -> Path:
    """Two requests: one that is done, and one that left its queue and came nowhere."""
    folder = tmp_path / "journal"
    folder.mkdir()
    seen = [*((kind, "good") for kind in WHOLE), ("published", "gone")]
    lines = [
        compose(
            "7.a",
            number,
            number,
            kind,
            task,
            task,
            "",
            task,
            "shop.pay",
            "celery" if number < 3 or task == "gone" else "",
        )
        for number, (kind, task) in enumerate(seen, 1)
    ]
    (folder / "host.1.tsv").write_bytes(b"".join(lines))
    return folder


def test_it_counts_places_and_ends_with_what_it_found(journal: Path, broker_url: str, tmp_path: Path) -> None:
    outs = {end: tmp_path / f"account{end}" for end in (".html", ".json", ".md", ".mmd", ".xml")}
    found = typed(str(journal), *(word for path in outs.values() for word in ("--out", str(path))), broker=broker_url)
    assert found.return_value == Exit.BROKEN, found.output
    assert "Peticiones: 2 = 1 hecha + 1 perdida" in found.output
    assert re.search(r"1 perdida · shop.pay: salió de la cola «celery» y no llegó a ningún trabajador", found.output)
    told = json.loads(outs[".json"].read_text())
    assert told["endings"]["gone"]["fate"] == "lost"
    assert told["fates"] == {**dict.fromkeys(told["fates"], 0), "done": 1, "lost": 1}
    assert ET.parse(outs[".xml"]).getroot().attrib["errors"] == "1"  # noqa: S314 - our own
    assert "gone" in outs[".html"].read_text() and "gone" in outs[".md"].read_text()
    assert outs[".mmd"].read_text().startswith("flowchart LR")
    good = typed(str(journal), "--ids", _file(tmp_path, "good"), broker=broker_url)
    assert good.return_value == Exit.MET


def _file(folder: Path, text: str) -> str:
    (folder / "ids.txt").write_text(f"{text}\n")
    return str(folder / "ids.txt")


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (["/nowhere"], r"no hay ningún diario .* en /nowhere"),
        (["{journal}", "/nowhere"], r"no hay ningún diario .* en /nowhere\."),
        (["{journal}", "{journal}/host.1.tsv"], r"host\.1\.tsv: no es un directorio"),
        (["{journal}", "--witness", "echo no such table >&2; exit 5"], "terminó con el código 5: no such table"),
        (["{journal}", "--out", "account.pdf"], r"«account.pdf» debe terminar en \.html"),
        (["{journal}", "--broker", "sqs://"], "de este broker no se sabe leer"),
        (["{journal}", "--broker", "redis://127.0.0.1:1/0"], "el broker no responde: nadie escucha"),
        (["{journal}", "--broker", "amqp://guest:secret@127.0.0.1:1//"], "el broker no responde: nadie escucha"),
    ],
)
def test_each_mistake_is_a_sentence(words: list[str], sentence: str, journal: Path, broker_url: str) -> None:
    found = typed(*(word.format(journal=journal) for word in words), broker=broker_url)
    assert re.search(sentence, str(found.exception)), found.output
    assert "secret" not in f"{found.output}{found.exception}"


def test_a_witness_that_does_not_answer_is_not_waited_for(journal: Path, broker_url: str) -> None:
    with pytest.raises(StoreUnavailable, match="command» no terminó en 1 s"):
        wait_for_account(
            Journals((journal,)), AccountQuery(broker_url, witness=CommandWitness("sleep 60", timeout=0.6))
        )


def test_a_journal_that_is_not_whole_is_told_and_loses_nothing(journal: Path, broker_url: str) -> None:
    later = [
        compose("7.a", number, number, "published", "good", "good", "", "good", "shop.pay", "celery")
        for number in (6, 7)
    ]
    with (journal / "host.1.tsv").open("ab") as file:
        file.write(later[0][:30] + b"\n" + later[1])
    found = typed(str(journal), broker=broker_url)
    assert found.return_value == Exit.INCONCLUSIVE, found.output
    assert "1 línea de los diarios no se entiende" in found.output
    assert "falta 1 línea en los diarios de host" in found.output
