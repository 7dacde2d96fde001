"""Lines of effects that cannot be read."""

import json

import pytest

from celery_accounting.effects.record import SUFFIX, Operation, compose, parse
from celery_proof.tests.support.trials import update
from experimento.journal.effects import EffectTail

KILLED = compose(Operation("1.2-3-ab", 1, 1, has_ended=True, effects=[]))
OTHER = compose(Operation("4.5-3-cd", 1, 1, has_ended=True, effects=[]))


@pytest.mark.parametrize(
    ("before", "after", "count", "is_damaged"),
    [
        (b"", OTHER + KILLED[:20], 1, False),  # a kill cut the file's last line
        (b"", KILLED[:20] + OTHER, 1, False),  # and another process wrote on
        (b"", KILLED[:2] + OTHER, 1, False),
        (KILLED[:20], KILLED[20:] + OTHER, 1, False),  # the reader began in the middle of a write
        (KILLED[:20], OTHER, 1, False),
        (b"", KILLED[:20] + OTHER + KILLED, 2, True),  # its writer was not killed
        (b"", b"[99" + OTHER[2:], 0, True),  # a newer version
        (b"", b"noise\n" + OTHER, 1, True),
    ],
)
def test_only_a_line_that_a_kill_cut_is_excused(tmp_path, before, after, count, is_damaged):
    path = tmp_path / f"host{SUFFIX}"
    path.write_bytes(before)
    tail = EffectTail([tmp_path])
    path.write_bytes(before + after)
    assert len(tail.read()) == count
    assert tail.is_damaged == is_damaged


def test_a_stored_record_of_version_2_is_read_without_the_later_fields():
    operation = Operation("1.2-3-ab", 1, 1, has_ended=True, effects=[update("orders", "attempts", 0, 1)])
    _version, *before, (effect,), task, name, run, uncommitted = json.loads(compose(operation))
    effect[8] = [change[:7] for change in effect[8]]
    line = json.dumps([2, *before, [effect[:15]], task, name, run, uncommitted]).encode()
    assert parse(line).effects[0].changes[0].unit_steps is None
    assert parse(compose(operation)).effects[0].changes[0].unit_steps == {"attempts": 1}
