"""What every source promises, against the record of a seeded writer."""

import re
import tomllib
from collections import Counter
from contextlib import closing

import pytest

from comun import store
from comun.errors import ConfigurationError
from experimento.account import tally
from experimento.account.witnesses.lines import CommandWitness, FileWitness
from experimento.sources.command import EndingCommand, FollowedCommand
from experimento.sources.effects import Effects, EffectSource
from experimento.sources.file import LogFile
from experimento.sources.lines import LinePattern, SlowPattern
from experimento.sources.polling import Listing, PolledSource
from experimento.sources.redis import RedisWitness
from experimento.sources.sql import SqlWitness, list_rows
from experimento.sources.url import make_url_witness
from experimento.system.evidence.sources import make_url_reader
from experimento.system.file.schema import Witness
from tests.support.seeded_writer import HARMLESS, ROTATIONS, CallbackWriter, FileWriter, TableWriter
from tests.support.seeds import read_seeds
from tests.support.stub import Handler, serving
from tests.support.waiting import wait_until


def open_file(writer):
    return LogFile(writer.path, writer.now)


def open_command(writer):
    command = EndingCommand("cat done.log 2>/dev/null || true", writer.folder, "cat", lists_errors=True)
    return PolledSource(command.fetch, writer.now, command.close)


def open_table(writer):
    def fetch():
        rows = list_rows(writer.database, "SELECT id FROM done WHERE id IN :ids", writer.folder, during_load=True)
        return Listing([text for (text,) in rows])

    return PolledSource(fetch, writer.now)


KINDS = {
    "file": (FileWriter, open_file),
    "rotated file": (lambda folder, seed: FileWriter(folder, seed, 3 * HARMLESS + ROTATIONS), open_file),
    "command": (FileWriter, open_command),
    "table": (TableWriter, open_table),
}


def check_promises(kind, seed, folder, steps):
    make_writer, open_source = KINDS[kind]
    writer = make_writer(folder, seed)
    for _line in range(writer.draw.choice([0, 1, 40])):
        writer.write()
    old_texts = [text for text, _time in writer.record]
    with closing(open_source(writer)) as source:
        assert list(source.read_earlier()) == old_texts
        readings = []
        for _step in range(steps):
            writer.act(lambda: readings.append(source.read()))
            if writer.draw.random() < 0.6:
                readings.append(source.read())
        readings.append(source.read())

    entries = [entry for reading in readings for entry in reading.entries]
    entries += [readings[-1].unfinished] if readings[-1].unfinished else []
    gaps = [gap for reading in readings for gap in reading.gaps]
    unread = writer.record[len(old_texts) :]

    def is_in_gap(line):
        return any(gap.overlaps(line[1], line[1]) for gap in gaps)

    for entry in entries:  # it is whole, new, within its times, and read once
        written = [
            (text, time) for text, time in unread if text == entry.text and entry.earliest <= time <= entry.latest
        ]
        assert written, entry
        unread.remove(min(written, key=is_in_gap))
    assert all(map(is_in_gap, unread))
    if kind != "rotated file":
        assert unread == []
    return len(entries)


@pytest.mark.parametrize(
    ("kind", "seeds", "steps"), [("file", 10, 100), ("rotated file", 60, 100), ("command", 3, 30), ("table", 2, 30)]
)
def test_each_new_entry_is_read_once_or_lies_in_a_gap(kind, seeds, steps, tmp_path_factory):
    counts = [check_promises(kind, seed, tmp_path_factory.mktemp("writer"), steps) for seed in range(seeds)]
    assert sum(counts) > seeds * steps / 4


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", read_seeds("100-299"))
def test_the_promises_hold_for_many_writers(kind, seed, tmp_path):
    assert check_promises(kind, seed, tmp_path, 150)


def check_witness(writer, witness, steps=40):
    """Return the writer's new effects and the witness's, after checking that it invents none and denies none."""
    for _line in range(writer.draw.choice([0, 10])):
        writer.write()
    old_count = len(writer.record)
    is_file = isinstance(witness, FileWitness)
    ids = [f"{number}{zeros}" for number in range(1, 3 * steps) for zeros in ("", "0000")]
    with closing(tally.FileTally(witness, 1, writer.now) if is_file else tally.Tally(witness, 1)) as counter:
        counter.read_earlier()
        for _step in range(steps):
            writer.act(lambda: counter.poll(ids))
            if writer.draw.random() < 0.3:
                counter.poll(ids)
        effects = counter.count(witness, ids, dict.fromkeys(ids, 0))
    written = Counter(text.removeprefix("done ") for text, _time in writer.record[old_count:])
    counted = +Counter({name: effects.get(name, 0) for name in ids})
    assert counted <= written
    assert effects.doubt or written.keys() <= counted.keys() | effects.unanswered.keys()
    return written, counted


@pytest.mark.parametrize("kind", ["file", "rotated file", "command", "table", "redis"])
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in read_seeds("1-39"))])
def test_a_witness_counts_each_new_effect_once(kind, seed, tmp_path, broker_url, monkeypatch):
    monkeypatch.setattr(tally, "_LINE_WAIT", 0.01)
    if kind == "redis":
        writer = CallbackWriter(tmp_path, seed, lambda name: store.command(broker_url, "RPUSH", "done", name))
    else:
        writer = KINDS[kind][0](tmp_path, seed)
    witness = {
        "command": CommandWitness("cat done.log 2>/dev/null | tr -d 'a-z '", tmp_path),
        "table": SqlWitness("sqlite:///done.db", "SELECT substr(id, 6) AS n FROM done WHERE n IN :ids", tmp_path),
        "redis": RedisWitness(broker_url, "done"),
    }.get(kind) or FileWitness(tmp_path / "done.log", r"done (\d+)")

    written, counted = check_witness(writer, witness)

    if kind != "rotated file":
        assert counted.keys() == written.keys()
        # A repeated `done 21` without an ending may be half of `done 210000`.
        assert (written - counted).total() <= getattr(writer, "ends_line_late", 0)


class ForgetfulWitness(EffectSource):
    """Lists the ids that a writer has written, except in one reading."""

    def __init__(self, writer, empty_reading):
        self.readings = 0
        self._writer = writer
        self._empty_reading = empty_reading

    def __call__(self, _ids):
        self.readings += 1
        record = [] if self.readings == self._empty_reading else self._writer.record
        return Effects(Counter(text.removeprefix("done ") for text, _time in record))


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in read_seeds("2-99"))])
def test_whichever_reading_of_a_witness_is_empty_no_effect_is_invented_or_denied(seed, tmp_path):
    def check_with(empty_reading):
        writer = CallbackWriter(tmp_path, seed, bool)
        witness = ForgetfulWitness(writer, empty_reading)
        check_witness(writer, witness, steps=20)
        return witness.readings

    readings = check_with(None)

    assert min(map(check_with, range(1, readings + 1))) >= readings


@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.slow) for seed in read_seeds("3-199"))]
)
def test_the_effects_that_return_to_a_rebuilt_file_do_not_count_again(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(tally, "_LINE_WAIT", 0.01)
    writer = FileWriter(tmp_path, seed, (*2 * HARMLESS, "rebuild"))

    written, counted = check_witness(writer, FileWitness(writer.path, r"done (\d+)"))

    assert counted.keys() == written.keys()


PENDING_BODIES = [  # of a job that is not done, and of one that is
    ({"state": "PENDING"}, {"state": "SUCCESS"}),
    ({"status": "queued"}, {"status": "done"}),
    ({"job": {"estado": "en_proceso"}}, {"job": {"estado": "done"}}),
    ({"ready": False, "result": None}, {"ready": True, "result": 7}),
]


@pytest.mark.parametrize("knows_any_id", [True, False])
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in read_seeds("2-39"))])
def test_a_pending_state_confirms_no_job_and_its_advised_line_decides(seed, knows_any_id, tmp_path):
    pending_body, done_body = PENDING_BODIES[seed % len(PENDING_BODIES)]
    ids = list(map(str, range(1, 21)))
    done = set()

    class Jobs(Handler):
        def do_GET(self):
            name = self.path.rpartition("/")[2]
            self.answer(200 if knows_any_id or name in ids else 404, done_body if name in done else pending_body)

    def list_confirmed(effects):
        return {name for name, times in effects.items() if times}

    writer = CallbackWriter(tmp_path, seed, done.add)
    with serving(handler=Jobs) as web:
        url = f"{web.url}/{{id}}"
        witness = make_url_reader(Witness(url=url), tmp_path, None)
        for _step in range(3):
            for _action in range(writer.draw.randint(0, 5)):
                writer.act(bool)
            effects = witness(ids)
            assert list_confirmed(effects) == (set() if knows_any_id else done)
            assert effects.unanswered.keys() == set(ids) - list_confirmed(effects)

        line = re.search(r"where = \{ .+? \}", effects.unanswered[ids[-1]])[0]
        effects = make_url_reader(Witness(url=url, **tomllib.loads(line)), tmp_path, None)(ids)
    assert (list_confirmed(effects), effects.unanswered) == (done, {})


def test_a_url_confirms_the_ids_that_were_written_and_no_other(tmp_path):
    done = set()

    class Jobs(Handler):
        def do_GET(self):
            self.answer(200 if self.path.rpartition("/")[2] in done else 404, {})

    writer = CallbackWriter(tmp_path, 0, done.add)
    ids = list(map(str, range(20)))
    with serving(handler=Jobs) as web:
        witness = make_url_witness(f"{web.url}/{{id}}", lambda _body: True)
        for _step in range(5):
            writer.act(bool)
            assert {name for name, times in witness(ids).items() if times} == done
    assert done


@pytest.mark.slow
def test_a_followed_command_gives_whole_lines_and_none_of_its_replay(tmp_path):
    writer = FileWriter(tmp_path, 1)
    writer.write()
    entries = []
    with closing(FollowedCommand("tail -n +1 -s 0.01 -f done.log", tmp_path, "tail", writer.now)) as source:
        assert (source.is_listing(), source.read_earlier()) == (False, ["done 1"])
        for _step in range(100):
            writer.act(lambda: entries.extend(source.read().entries))
        writer.write("end")
        writer.write("after the end")
        wait_until(lambda: entries.extend(source.read().entries) or "end" in [entry.text for entry in entries], 30)
    texts = [entry.text for entry in entries if entry.text != "after the end"]
    assert texts == [text for text, _time in writer.record[1:-1]]


def test_a_file_that_could_not_be_read_before_the_run_has_a_gap_and_no_old_line(tmp_path):
    writer = FileWriter(tmp_path, 0)
    writer.path.mkdir()
    with closing(open_file(writer)) as source:
        assert source.read().problem
        writer.path.rmdir()
        writer.write()
        reading = source.read()
    ((_text, written_at),) = writer.record
    assert (reading.entries, reading.gaps[0].overlaps(written_at, written_at)) == ([], True)


def test_an_emptied_log_keeps_counting_lines_with_the_same_text(tmp_path):
    writer = FileWriter(tmp_path, 0)
    seen = Counter()
    with closing(open_file(writer)) as source:
        list(source.read_earlier())
        for _alarm in range(5):
            writer.write("alarm")
            seen.update(entry.text for entry in source.read().entries)
            writer.empty()
            source.read()
            writer.time += 500_000
    assert seen == {"alarm": 5}


@pytest.mark.parametrize(
    ("restart", "lines"),
    [("rename", ["done 26", "done 26", "done 26"]), ("empty", ["UP", "DOWN", "UP"]), ("delete", ["UP", "DOWN", "UP"])],
)
def test_a_known_line_is_new_in_a_file_that_cannot_be_a_copy(tmp_path, restart, lines):
    writer = FileWriter(tmp_path, 0)
    seen = []
    with closing(open_file(writer)) as source:
        list(source.read_earlier())
        for line in lines:
            writer.write(line)
            seen += [entry.text for entry in source.read().entries]
            getattr(writer, restart)()
    assert seen == lines


def test_the_end_of_a_renamed_file_does_not_count_again_in_the_new_one(tmp_path):
    writer = FileWriter(tmp_path, 0)
    for _line in range(30):
        writer.write()
    with closing(open_file(writer)) as source:
        lines = list(source.read_earlier())
        writer.rename()
        writer.path.write_text("\n".join([*lines[-5:], "new", ""]))
        assert [entry.text for entry in source.read().entries] == ["new"]


@pytest.mark.parametrize("texts", [["DOWN", "UP"] * 4, ["alarm"] * 8])
def test_a_full_tail_shows_each_new_line_or_a_gap(tmp_path, texts):
    writer = FileWriter(tmp_path, 0)
    writer.path.touch()
    source = PolledSource(EndingCommand("tail -n 4 done.log", tmp_path, "tail", lists_errors=True).fetch, writer.now)
    source.read_earlier()
    for text in texts:
        writer.write(text)
        reading = source.read()
        is_in_gap = any(gap.overlaps(writer.record[-1][1], writer.record[-1][1]) for gap in reading.gaps)
        assert [entry.text for entry in reading.entries] == [text] or (is_in_gap and text == "alarm")


def test_a_grep_without_a_match_lists_nothing(tmp_path):
    (tmp_path / "done.log").touch()
    assert CommandWitness("grep . done.log", tmp_path)(["1"]) == {}
    with pytest.raises(ConfigurationError, match=r"other\.log"):
        CommandWitness("grep . other.log", tmp_path)(["1"])


def test_the_limit_of_a_query_by_ids_hides_no_earlier_row(tmp_path):
    writer = TableWriter(tmp_path, 0)
    for _row in range(3):
        writer.write()
    witness = SqlWitness(writer.database, "SELECT id FROM done WHERE id IN :ids ORDER BY id DESC LIMIT 2;", tmp_path)
    assert len(witness.read_earlier()) == 3


@pytest.mark.slow
def test_a_slow_pattern_is_refused_by_its_name():
    with pytest.raises(SlowPattern, match=r"^\[monitor\] down: .*done"):
        LinePattern("[monitor] down", r"(\w+) done").search("a1" * 500_000 + " ; done")
