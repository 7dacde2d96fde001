"""A folded account equals the one that the rules give when they see every request."""

import json
import os
import random
import re
import shutil
import tempfile
import uuid
from dataclasses import replace
from math import inf

import pytest

from benchmarks.account_journals import Application
from comun.errors import SuiteError
from experimento.account import collect
from experimento.account.collect import AccountQuery, take_account
from experimento.account.directory import resolve_requests
from experimento.account.evidence import TaskState
from experimento.account.graph import build_task_graph, render_mermaid
from experimento.account.outcomes import BrokerSnapshot, Outcome
from experimento.account.structure import DeclaredTask, collect_end_times
from experimento.account.witnesses.result_backend import ResultBackends, StoredResult
from experimento.journal import segments
from experimento.journal.folding import index, storage
from experimento.journal.gaps import Damage
from experimento.journal.reader import Journals
from experimento.journal.tasks import Stage
from experimento.reports import account as render
from tests.simulated.experimento.account import test_account_evidence as evidence
from tests.support.planted_canvases import World

SEEDS = range(int(os.environ.get("FOLDING_SEEDS", "2")))  # for each change
SEGMENT = 150  # lines
NAMES = ["fetch", "resize", "store"]


class RepeatingWorld(World):
    """Runs a few kinds of request many times each, with new ids and at varying intervals."""

    def __init__(self, chance):
        super().__init__(chance)
        self._ids, self._varies = random.Random(chance.random()), chance.random() < 0.5
        kinds = [chance.random() for _ in range(4)] * 3
        for _ in range(80):
            self.chance = random.Random(chance.choice([*kinds, chance.random()]))
            self._now += chance.choice([0] * 40 + [10_000_000_000])  # more than the allowed clock skew
            self.request()
        self.chance = chance

    def _id(self):
        return str(uuid.UUID(int=self._ids.getrandbits(128)))

    def _canvas(self, depth):
        return super()._canvas(min(depth, 1))

    def _start(self, node, parent, attempt=1):
        kind = self.chance
        self.chance = self._ids if self._varies else kind  # choose the worker afresh
        child = super()._start(node, parent, attempt)
        self.chance = kind
        return child

    def _deliver(self, node, parent):
        if node.plant != "nothing" and self._ids.random() < 0.8:  # most requests of each kind succeed
            node.plant = "nothing"
        super()._deliver(node, parent)


def rewrite(folder, change):
    for path in folder.glob("*.tsv"):
        path.write_bytes(change(path.read_bytes()))
        path.with_suffix(".length").unlink(missing_ok=True)


def change_columns(chance, folder, share, change):
    def changed(line):
        columns = line.split(b"\t")
        if len(columns) == 11 and columns[4] != b"worker" and chance.random() < share:
            change(columns)
        return b"\t".join(columns)

    rewrite(folder, lambda text: b"\n".join(map(changed, text.split(b"\n"))))


def nothing(_chance, _folder, _given):
    pass


def copy_journals(_chance, folder, _given):
    shutil.copytree(folder, folder.with_name("copy"))
    folder.with_name("copy").rename(folder / "copy")


def resave(chance, folder, _given):
    path = evidence.any_segment(chance, folder)
    text = path.read_text("latin-1")
    forms = [text.replace("\n", "\r\n").encode(), text.replace("\n", "\r").encode(), text.encode("utf-16")]
    path.write_bytes(chance.choice([*forms, text.encode("utf-8-sig")]))


def use_accents(chance, folder, _given):
    spelling = chance.choice(["ñandú".encode(), "ñandú".encode("cp1252"), "a\u200bb".encode()])
    rewrite(folder, lambda text: re.sub(b"Error|Retry", lambda _match: spelling * chance.randint(1, 30), text))


def swap_lines(chance, folder, _given):
    def swapped(text):
        lines = text.splitlines(keepends=True)
        for place in chance.sample(range(len(lines)), len(lines) // 20):
            lines[place : place + 2] = lines[place : place + 2][::-1]
        return b"".join(lines)

    rewrite(folder, swapped)


def write_as_first_release(_chance, folder, _given):
    """It has no `expects` and `worker` lines, and no attempt numbers."""
    numbers = {}
    for path in Journals((folder,)).files():
        lines = [line.split(b"\t") for line in re.sub(rb"attempt \d", b"", path.read_bytes()).splitlines()]
        lines = [columns for columns in lines if len(columns) == 11 and columns[4] not in (b"expects", b"worker")]
        for columns in lines:
            writer = path.name.partition(".")[0], columns[1]
            numbers[writer] = numbers.get(writer, 0) + 1
            columns[2] = b"%d" % numbers[writer]
        path.write_bytes(b"".join(b"\t".join(columns) + b"\n" for columns in lines))
        path.with_suffix(".length").unlink(missing_ok=True)


def drop_request_header(chance, folder, _given):
    change_columns(chance, folder, chance.choice([1, 0.01]), lambda columns: columns.__setitem__(6, b""))


def name_requests(chance, folder, given):
    """Give most requests an id of the application's, which may be a UUID or look like one."""
    names = {
        name: chance.choice([name, f"order-{name}", f"0000{name[4:]}", f"zzzz{name[4:]}"]) for name in given["requests"]
    }
    encoded = {name.encode(): own.encode() for name, own in names.items()}
    change_columns(chance, folder, 1, lambda columns: columns.__setitem__(6, encoded.get(columns[6], columns[6])))
    given["accepted"] = given["accepted"] and [names.get(name, name) for name in given["accepted"]]


def name_requests_in_first_release(chance, folder, given):
    write_as_first_release(chance, folder, given)
    name_requests(chance, folder, given)


def omit_receipts(chance, folder, given):
    """A custom task strategy sends no `task_received` signal."""
    share = chance.choice([1, 1, 0.5])
    rewrite(folder, lambda text: re.sub(rb".*\treceived\t.*\n", lambda line: line[0] * (chance.random() > share), text))
    write_as_first_release(chance, folder, given)


def cross_ids(chance, folder, given):
    ids = [name.encode() for name in given["requests"]]
    change_columns(chance, folder, 0.004, lambda columns: columns.__setitem__(chance.randint(5, 8), chance.choice(ids)))


def misspell_columns(chance, folder, _given):
    values = [b"", b"0", b"+7", b" 12", b"-5", b"9" * 20, b"expires", b"worker", b"x" * 200]
    change_columns(chance, folder, 0.004, lambda cells: cells.__setitem__(chance.randint(1, 10), chance.choice(values)))


def add_etas(chance, folder, _given):
    def delayed(match):
        return b"%s eta=2026-01-01T00:00:%02d+00:00" % (match[0], chance.randrange(60))

    rewrite(folder, lambda text: re.sub(rb"attempt \d", delayed, text))


def lose_many_messages(chance, folder, _given):
    change_columns(
        chance, folder, 0.1, lambda columns: columns.__setitem__(5, columns[5] + b"!" * (columns[4] == b"published"))
    )


def respell(chance, _folder, given):
    def spelled(name):
        return chance.choice([name, name.upper(), name.replace("-", ""), f"{{{name}}}"])

    given["accepted"] = given["accepted"] and list(map(spelled, given["accepted"]))
    given["effects"] = given["effects"] and {spelled(name): times for name, times in given["effects"].items()}


def disturb_witnesses(chance, _folder, given):
    for name in chance.sample(given["requests"], 12):
        if given["effects"] is not None:
            given["effects"][name] = chance.choice([0, 0, 2])
        if given["states"]:
            given["states"][chance.choice(list(given["states"]))] = chance.choice(list(TaskState))
    given["held"] = replace(given["held"], ids={**given["held"].ids, name: chance.choice([Stage.QUEUED, Stage.TAKEN])})


CHANGES = [
    *(nothing, copy_journals, resave, use_accents, swap_lines, write_as_first_release, drop_request_header),
    *(name_requests, cross_ids, misspell_columns, add_etas, lose_many_messages, respell, disturb_witnesses),
    *(name_requests_in_first_release, omit_receipts),
    *evidence.DAMAGES,
]


def write(world, folder):
    folder.mkdir(parents=True)
    for host, lines in world.lines.items():
        for number, start in enumerate(range(0, len(lines), SEGMENT), 1):
            size = (folder / f"{host}.{number}.tsv").write_bytes(b"".join(lines[start : start + SEGMENT]))
            (folder / f"{host}.{number}.length").write_text(str(size))


def question(chance, given):
    effects, states = given["effects"], given["states"]
    accepted = given["accepted"]
    if accepted and chance.random() < 0.5:  # some requests, one that is in no journal, and the ids of other tasks
        accepted = [*chance.sample(accepted, 25), str(uuid.UUID(int=1)), *chance.sample(given["tasks"], 5)]
    backend = ("backend", lambda ids: {name: StoredResult(states[name]) for name in ids if name in states})
    return AccountQuery(
        "redis://broker",
        witness=None if effects is None else lambda _ids: effects,
        accepted=accepted,
        results=None if states is None else ResultBackends([backend]),
        parts=chance.choice(
            [(), (), [DeclaredTask(name, chance.randint(1, 2), chance.random() < 0.8) for name in NAMES]]
        ),
        longest=chance.choice([600, 1e10]),
    )


def summary(account, reader):
    """Return everything that the terminal and the reports show."""
    path = build_task_graph(account)
    # A sample knows that a publisher's journal is missing, but not the exact period, which nothing uses.
    gaps = [gap.name if gap.damage is Damage.PUBLISHER else gap for gap in account.gaps]
    return {
        "fates": {fate: account.count(fate) for fate in Outcome},
        "not done": list(account.of(*set(Outcome) - {Outcome.DONE}).items()),
        "troubles": render.group_problems(account),
        "json": "".join(render.stream_json(account, path)),
        "markdown": render.render_markdown(account, path),
        "graph": (path, render_mermaid(path)),
        "gaps": sorted(map(repr, gaps)),
        "sizes": (len(account.endings), len(account.tasks), len(reader.tasks), reader.events, reader.unreadable),
        "rest": (account.is_partial, account.strangers, account.doubts, account.respelled),
    }


def run_details(account, reader, accepted):
    """Return what a load and a fault read about their own requests."""
    requests, tasks = resolve_requests(reader, accepted, since := 1_700_000_300_000_000)
    times = collect_end_times(account, NAMES)
    return [
        [(request, account.endings[request], times.get(request)) for request in map(account.request, accepted)],
        requests,
        [(name, task.at) for name, task in tasks.items() if task.at >= since or task.request in requests.values()],
    ]


def details(account, reader):
    document = render.build_document(account, build_task_graph(account))
    assert "".join(render.stream_json(account, build_task_graph(account))) == json.dumps(document, indent=1)
    return [document, list(document["endings"]), *account.tasks.items(), set(reader.ids())]


@pytest.fixture
def broker(monkeypatch):
    """Make small journals span several blocks and batches, and return the contents of a stub broker."""
    contents = {}
    monkeypatch.setattr(segments, "_BLOCK_SIZE", 8_000)
    monkeypatch.setattr(storage, "BATCH", 400)
    monkeypatch.setattr(collect, "read_snapshot", lambda _address, _queues: contents["held"])
    monkeypatch.setattr(collect, "find_misplaced_tasks", lambda *_arguments: None)
    return contents


def refuse_to_unfold(_index):
    raise AssertionError("every request was replayed")


@pytest.mark.extended
@pytest.mark.parametrize("change", CHANGES, ids=lambda change: change.__name__)
def test_a_folded_account_equals_the_plain_one(change, broker, tmp_path, monkeypatch):
    for seed in SEEDS:
        chance = random.Random(f"{change.__name__} {seed}")
        world, folder = RepeatingWorld(chance), tmp_path / str(seed) / "journals"
        write(world, folder)
        given = evidence.sources(world) | {"requests": list(world.planted), "tasks": list(world.states)}
        for each in (change, *chance.sample(CHANGES[2:], chance.choice([0, 0, 1, 2]))):
            each(chance, folder, given)
        broker["held"] = chance.choice(
            [given["held"], given["held"], BrokerSnapshot(counts={"celery": chance.randrange(6)})]
        )
        asked, ignore = question(chance, given), chance.choice([(), (), (), ["notify"], ["resize"]])
        readers = [Journals((folder,), ignore, folded_from=size) for size in (inf, 0)]
        if chance.random() < 0.5:  # poll while the journals grow
            contents = {path: path.read_bytes() for path in readers[0].files()}
            for path, content in contents.items():
                path.write_bytes(content[: chance.randrange(len(content) + 1) if content.isascii() else None])
            early = [summary(take_account(reader, asked), reader) for reader in readers]
            assert early[1] == early[0], seed
            for path, content in contents.items():
                path.write_bytes(content)
        with monkeypatch.context() as patch:
            patch.setattr(index.RequestIndex, "everything", refuse_to_unfold)
            plain, folded = (take_account(reader, asked) for reader in readers)
            assert summary(folded, readers[1]) == summary(plain, readers[0]), seed
            if asked.accepted:
                expected = run_details(plain, readers[0], asked.accepted)
                assert run_details(folded, readers[1], asked.accepted) == expected, seed
        assert details(folded, readers[1]) == details(plain, readers[0]), seed
        assert summary(folded, readers[1]) == summary(plain, readers[0]), seed


def synthetic(folder, **shares):
    application = Application("mixed", hosts=3, **shares)
    application.write(folder, 2_000)
    return application, Journals((folder / "journals",), folded_from=0)


def test_only_failed_requests_and_a_few_others_are_in_memory(tmp_path):
    application, reader = synthetic(tmp_path, failing=0.05, retrying=0.05)
    effects = dict.fromkeys((tmp_path / "effects.txt").read_text().split(), 1)
    account = take_account(reader, AccountQuery(witness=lambda _ids: effects))
    assert (len(account.tasks), len(account.endings)) == (application.tasks, application.requests)
    assert (account.count(Outcome.DONE), account.count(Outcome.FAILED)) == (len(effects), application.failed)
    assert len(account.sample) < application.tasks / 3


def test_deleted_segments_can_still_be_replayed(tmp_path):
    application, reader = synthetic(tmp_path)
    reader.read()
    shutil.rmtree(tmp_path / "journals")
    reader.read()
    assert sum(task.finished for task in reader.tasks.values()) == application.tasks


def test_a_segment_that_is_overwritten_before_its_replay_is_reported(tmp_path):
    _application, reader = synthetic(tmp_path)
    reader.read()
    path = reader.files()[0]
    path.write_bytes(b"".join(reversed(path.read_bytes().splitlines(keepends=True))))
    with pytest.raises(SuiteError, match="se sobrescribió"):
        list(reader.tasks)


def test_a_full_temporary_folder_is_reported(tmp_path, monkeypatch):
    _application, reader = synthetic(tmp_path)
    monkeypatch.setattr(tempfile, "TemporaryFile", lambda buffering: open("/dev/full", "r+b", buffering))  # noqa: PTH123, SIM115
    with pytest.raises(SuiteError, match="TMPDIR"):
        reader.read()
