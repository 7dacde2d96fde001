"""Random canvases with planted outcomes and damaged evidence: the account is right or unknown, never wrong."""

import random

import pytest

from experimento.account.accounting import build_account
from experimento.account.evidence import Doubt, Source
from experimento.account.outcomes import BrokerSnapshot, Outcome
from experimento.exits import Exit
from experimento.journal.reader import Journals
from experimento.reports import account
from tests.support.planted_canvases import PLANTS, World

SEEDS = range(120)
SEGMENT = 25  # lines


def run(seed, folder):
    """Run some requests and write their journals."""
    chance = random.Random(seed)
    world = World(chance)
    for _ in range(chance.randint(1, 6)):
        world.request()
    folder.mkdir()
    for host, lines in world.lines.items():
        for number, start in enumerate(range(0, len(lines), SEGMENT), 1):
            size = (folder / f"{host}.{number}.tsv").write_bytes(b"".join(lines[start : start + SEGMENT]))
            (folder / f"{host}.{number}.length").write_text(str(size))
    return world


def sources(world):
    """Choose the witnesses, and whether the accepted ids are known."""
    return {
        "held": BrokerSnapshot(dict(world.held)),
        "effects": world.chance.choice([None, dict(world.effects)]),
        "states": world.chance.choice([None, None, dict(world.states)]),
        "accepted": world.chance.choice([None, list(world.planted)]),
        "doubts": [],
    }


def account_for(folder, given):
    journals = Journals((folder,))
    journals.read()
    return build_account(journals.tasks, gaps=journals.gaps(), lives=lambda _task: False, **given)


def any_segment(chance, folder):
    return chance.choice(sorted(folder.glob("*.tsv")))


def remove_lines(chance, folder, _given):
    path = any_segment(chance, folder)
    lines = path.read_bytes().splitlines(keepends=True)
    start = chance.randrange(len(lines) or 1)
    path.write_bytes(b"".join(lines[:start] + lines[start + chance.choice([1, 1, 3, 10]) :]))


def truncate(chance, folder, _given):
    path = any_segment(chance, folder)
    path.write_bytes(path.read_bytes()[: chance.randrange(path.stat().st_size or 1)])


def overwrite(chance, folder, _given):
    path = any_segment(chance, folder)
    content = path.read_bytes()
    start, size = chance.randrange(len(content) or 1), chance.choice([1, 5, 100, 1_000])
    garbage = chance.choice([bytes(size), b"\xff" * size, b"X" * size])
    path.write_bytes(content[:start] + garbage + content[start + size :])


def rotate(chance, folder, _given):
    host = any_segment(chance, folder).name.partition(".")[0]
    segments = sorted(folder.glob(f"{host}.*.tsv"), key=lambda path: int(path.name.split(".")[1]))
    for path in segments[: chance.randrange(len(segments))]:
        path.unlink()


def remove_segment(chance, folder, _given):
    any_segment(chance, folder).unlink()


def remove_host(chance, folder, _given):
    for path in folder.glob(f"{any_segment(chance, folder).name.partition('.')[0]}.*"):
        path.unlink()


def read_wrong_broker(_chance, _folder, given):
    given["held"] = BrokerSnapshot(doubts=[Doubt(Source.BROKER, "no bindings")])


def lose_witness(_chance, _folder, given):
    given["effects"] = {}
    given["doubts"].append(Doubt(Source.WITNESS, "no such file"))


def expire_results(chance, _folder, given):
    given["states"] = {task: state for task, state in (given["states"] or {}).items() if chance.random() < 0.5}


DAMAGES = [
    *(remove_lines, truncate, overwrite, rotate, remove_segment, remove_host),
    *(read_wrong_broker, lose_witness, expire_results),
]


def test_with_whole_evidence_every_planted_outcome_is_found(tmp_path):
    seen = set()
    for seed in SEEDS:
        world = run(seed, tmp_path / str(seed))
        result = account_for(tmp_path / str(seed), sources(world))
        fates = {request: (plant, result.endings[request].fate) for request, plant in world.planted.items()}
        assert fates == {request: (plant, PLANTS[plant]) for request, plant in world.planted.items()}, seed
        assert (len(result.endings), account.list_notes(result)) == (len(fates), []), seed
        seen.update(world.planted.values())
    assert seen == set(PLANTS)


@pytest.mark.extended
@pytest.mark.parametrize("damage", DAMAGES, ids=lambda damage: damage.__name__)
def test_with_damaged_evidence_the_account_is_right_or_unknown(damage, tmp_path):
    wrong = []
    for seed in SEEDS:
        folder = tmp_path / str(seed)
        world = run(seed, folder)
        given = sources(world)
        for each in (damage, *world.chance.sample(DAMAGES, world.chance.randint(0, 1))):
            each(world.chance, folder, given)
        result = account_for(folder, given)
        for request, ending in result.endings.items():
            if request not in world.planted:  # a corrupt id
                assert "X" in request and account.choose_exit_code(result) is not Exit.MET, seed
                continue
            plant = world.planted[request]
            allowed = {Outcome.INCOMPLETE, PLANTS[plant]}
            if plant in ("killed and redelivered", "redelivered"):
                allowed.add(Outcome.DONE)  # it did finish; if a whole run is missing, the exit code has to say so
            if ending.fate not in allowed:
                wrong.append((seed, plant, ending.fate.value, ending.cause.value))
        is_clean = all(
            PLANTS[plant] in (Outcome.DONE, Outcome.STARTED_TWICE, Outcome.FAILED) for plant in world.planted.values()
        )
        if account.choose_exit_code(result) is (Exit.BROKEN if is_clean else Exit.MET):
            wrong.append((seed, account.format_headline(result)))
    assert wrong == []
