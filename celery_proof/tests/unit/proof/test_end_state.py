"""Rows, and files that are overwritten or removed, are judged by what is left at the end."""

import random
from itertools import count

import pytest

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import NO_CRASH
from celery_proof.tests.support.trials import call, change_rows, make_trial


def list_differences(usual_effects, effects, **options):
    row = judge_trial(*make_trial(usual_effects, effects, **options))
    return [f"{effect.deviation} {effect.where.removeprefix('tasks.py:')}" for effect in row.effects]


class Folder:
    """Runs steps on made-up files, and returns the effects that the agent would record."""

    def __init__(self):
        self.files = {}
        self._names = count()

    def run(self, steps, job):
        return [effect for line, step in enumerate(steps, 1) for effect in self._run_step(*step, line, job)]

    def list_contents(self, job):
        return sorted(text for path, text in self.files.items() if path.startswith(job))

    def _run_step(self, verb, name, line, job):
        path = f"{job}/{next(self._names) if name == 'unique' else name}"
        if verb == "clear":
            paths = [other for other in self.files if other.startswith(job)]
            return [self._change(other, Action.REMOVE, None, line) for other in paths]
        if verb == "append":
            return [self._change(path, Action.ADD, f"{self.files.get(path, '')}+{line}", line)]
        return [self._change(path, Action.SET, f"line {line}", line)]

    def _change(self, path, action, text, line):
        is_new = action is Action.SET and path not in self.files
        self.files[path] = text
        if text is None:
            del self.files[path]
        return Effect(EffectKind.FILE, "pages/*", (f"tasks.py:{line}",), action, path, is_new=is_new)


@pytest.mark.parametrize("seed", range(60))
def test_a_second_run_is_harm_exactly_if_it_leaves_other_files(seed):
    chance = random.Random(seed)
    steps = [("clear", "")] if seed % 2 else []
    steps += [(chance.choice(["write", "write", "append"]), chance.choice(["a", "b", "unique"])) for _step in range(4)]
    folder = Folder()
    first, usual = folder.run(steps, "first"), folder.run(steps, "usual")
    effects = folder.run(steps[: chance.randint(1, len(steps))], "trial") + folder.run(steps, "trial")
    is_harmed = folder.list_contents("trial") != folder.list_contents("usual")
    deviations = {difference.split()[0] for difference in list_differences(usual, effects, first_effects=first)}
    assert deviations == ({"repeated"} if is_harmed else set()), steps


def write(path, line, **fields):
    return call("file", path, Action.SET, line=line, **fields)


def remove(path, line):
    return call("file", path, Action.REMOVE, line=line)


CREATE = write("page", 2, is_new=True)
STARTED = write("state", 1, parts={"word": "started"})
DONE = write("state", 3, parts={"word": "done"})


@pytest.mark.parametrize(
    ("usual", "effects", "differences"),
    [
        ([CREATE], [CREATE, remove("page", 1), CREATE], []),
        ([CREATE], [CREATE, remove("page", 1)], ["missing 2"]),  # the retry only clears the folder
        ([CREATE], [CREATE, CREATE], ["repeated 2"]),  # another process took the first one
        ([CREATE], [CREATE, write("page", 2)], []),
        ([CREATE], [CREATE, remove("other", 1), write("page", 2)], ["unexpected 1"]),  # it removes an older file
        ([CREATE], [CREATE, remove("page", 1), CREATE._replace(action=Action.UNSURE)], ["repeated 2", "unexpected 1"]),
        ([STARTED, DONE], [DONE], []),
        ([STARTED, DONE], [STARTED], ["missing 3"]),
        ([STARTED, DONE], [STARTED, DONE, STARTED], ["missing 3"]),
        ([STARTED, DONE], [STARTED, STARTED, DONE], []),
    ],
)
def test_the_last_change_of_a_file_decides(usual, effects, differences):
    assert list_differences(usual, effects) == differences


def test_a_child_process_may_have_moved_a_file_that_is_created_again():
    child = call("process", "mv", line=3)
    assert list_differences([CREATE, child], [CREATE, child, CREATE, child]) == ["unseen 3"]


def test_earlier_trials_decide_how_many_files_a_run_clears():
    def rebuild(old_paths, new_path):
        return [*(remove(path, 1) for path in old_paths), write(new_path, 2, is_new=True)]

    assert list_differences(rebuild("b", "c"), rebuild("xyz", "d"), first_effects=rebuild("a", "b")) == []


def clear(keys):
    return change_rows("stats", *((key, {"id": key, "kind": n}, None) for n, key in enumerate(keys)), line=1)


def fill(keys):
    return [change_rows("stats", (key, None, {"id": key, "kind": n}), line=2) for n, key in enumerate(keys)]


def rebuild(old_keys, new_keys):
    return [clear(old_keys), *fill(new_keys)]


@pytest.mark.parametrize(
    ("first", "usual", "effects", "differences"),
    [
        # The table uses its keys again.
        (rebuild("ab", "ab"), rebuild("ab", "ab"), rebuild("ab", "ab") * 3, []),
        (rebuild("ab", "ab"), rebuild("ab", "ab"), [*rebuild("ab", "ab"), clear("ab")], ["repeated 1"]),
        # It has new keys each time, and a retry fails again.
        (rebuild("ab", "cd"), rebuild("cd", "ef"), [*rebuild("ef", "g"), clear("g")], ["missing 2"]),
        # It grows.
        (rebuild("ab", "abc"), rebuild("abc", "abcd"), rebuild("abcd", "efghi") + rebuild("efghi", "jklmn"), []),
        (
            rebuild("ab", "abc"),
            rebuild("abc", "abcd"),
            rebuild("abcd", "efghi") + fill("jklmn"),
            ["repeated 2", "unseen 2"],
        ),
    ],
)
def test_a_table_may_be_emptied_and_filled_again(first, usual, effects, differences):
    assert list_differences(usual, effects, first_effects=first) == differences


def test_a_second_run_that_deletes_a_row_of_the_view_is_harm():
    add_line = change_rows("lines", ("ink", None, {"left": 2}), line=9)
    delete_empty = change_rows("lines", ("ink", {"left": 0}, None), line=2)
    first_run = [change_rows("lines", ("ink", {"left": 2}, {"left": 1})), delete_empty._replace(changes=[], rows=0)]
    second_run = [
        change_rows("lines", ("ink", {"left": 1}, {"left": 0})),
        delete_empty,
    ]
    evidence, usual = make_trial([add_line, *first_run], [add_line, *first_run, *second_run])
    for observation in (evidence.observation, *(baseline.observation for baseline in usual.baselines)):
        observation.operations[0] = observation.operations[0]._replace(task="", name="")
    assert [(effect.deviation, effect.where) for effect in judge_trial(evidence, usual).effects] == [
        ("repeated", "tasks.py:2")
    ]


@pytest.mark.parametrize("effects", [rebuild("ab", "ab"), fill("ab")], ids=["full table", "emptied by a trial"])
def test_a_later_request_that_rebuilds_a_table_lacks_nothing(effects):
    evidence, usual = make_trial(rebuild("ab", "ab"), effects)
    request = ObservedRequest(usual, evidence.observation)
    request.recording = request.recording._replace(tasks={"work": 1})
    assert request.compare(NO_CRASH) == []


def set_job(line, before, after):
    return change_rows("jobs", ("1", before, after), line=line)


@pytest.mark.parametrize(
    ("usual", "effects", "differences"),
    [
        (
            [set_job(1, {"state": "new"}, {"state": "started"}), set_job(2, {"state": "started"}, {"state": "done"})],
            [set_job(2, {"state": "new"}, {"state": "done"})],
            [],
        ),
        (  # the second write builds on the first
            [set_job(1, {"n": 0}, {"n": 5}), set_job(2, {"n": 5}, {"n": 6})],
            [set_job(2, {"n": 0}, {"n": 1})],
            ["missing 1"],
        ),
        (  # the first write also sets a column that nothing replaces
            [set_job(1, {"state": 0, "by": 0}, {"state": 1, "by": 7}), set_job(2, {"state": 1}, {"state": 2})],
            [set_job(2, {"state": 0}, {"state": 2})],
            ["missing 1"],
        ),
    ],
)
def test_a_missing_write_is_harmless_if_the_row_ends_as_usual(usual, effects, differences):
    assert list_differences(usual, effects) == differences


def test_writes_that_cancel_out_are_not_compared_with_another_row_of_their_table():
    def add_to_total(before, after):
        return change_rows("jobs", ("total", {"n": before}, {"n": after}), line=9)

    take_and_return = [set_job(1, {"n": 5}, {"n": 4}), set_job(2, {"n": 4}, {"n": 5})]
    first, usual = [add_to_total(0, 10), *take_and_return], [add_to_total(10, 20), *take_and_return]
    assert list_differences(usual, [add_to_total(20, 30)], first_effects=first) == []
    assert list_differences(usual, [add_to_total(20, 30), take_and_return[0]], first_effects=first) != []
