"""The comparison of effects. Its truth is a model of a database and a mailbox, in which seeded bodies are crashed."""

import random
from copy import deepcopy

import pytest

from celery_accounting.effects.digests import Digests
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.comparison import compare_effects
from celery_proof.proof.compare.reference import Reference
from celery_proof.proof.model.recording import RELAY, WEB, OwnedEffect, Recording

SQL, MAIL, PUBLISH = EffectKind.SQL, EffectKind.MAIL, EffectKind.PUBLISH


def effect(line, kind=SQL, action=Action.ADD, item="", *, owner="task", target="orders", rows=1, **values):
    digests = {name: (f"{name}={value}",) for name, value in values.items()}
    return OwnedEffect(owner, Effect(kind, target, (f"tasks.py:{line}",), action, item, digests, rows))


def update(line, item="row", **values):
    return effect(line, SQL, Action.SET, item, **values)


def compare(usual, crashed, *, disrupted=("task",), tasks=(), second=None, interrupted=()):
    reference = Reference([Recording(usual, dict(tasks)), Recording(second or usual, dict(tasks))])
    differences = compare_effects(reference, Recording(crashed, dict(tasks), interrupted), disrupted=disrupted)
    return [f"{one.deviation} {one.where.partition(':')[2]}" for one in differences]


mail, flag, insert = effect(1, MAIL, item="ana"), update(2, sent=True), effect(3, item="order", total=5)
others = [effect(1, MAIL, item=name) for name in ("bo", "cy")]
call = effect(4, EffectKind.HTTP, Action.SET, "key")
cached = effect(7, EffectKind.REDIS, Action.CACHE)


@pytest.mark.parametrize(
    ("usual", "crashed", "differences"),
    [
        ([mail, flag], [mail, mail, flag], ["repeated 1"]),
        ([flag, mail], [flag], ["missing 1"]),
        ([call, flag], [call, call, flag], []),  # the same idempotency key
        ([call], [call, effect(4, EffectKind.HTTP, Action.SET, "random")], ["repeated 4"]),
        ([update(1)], [update(1), update(1)], []),  # only a timestamp
        ([update(1, n=1)], [update(1, n=1), update(1, n=2)], ["repeated 1"]),
        ([update(1, used=1)], [update(1, used=1), update(1, "next", used=1)], ["repeated 1"]),  # another row
        ([insert], [insert, update(3, total=5)], []),  # update_or_create
        ([insert], [insert, effect(9, action=Action.REMOVE), insert], []),  # deleted, and made again
        ([insert], [insert, insert], ["repeated 3"]),
        ([mail, *others], [mail, mail, others[0]], ["missing 1", "repeated 1"]),  # the same count, other people
        ([mail, cached], [mail], []),
        ([flag], [flag, effect(8, target="audit")], ["unexpected 8"]),
        ([mail], [mail, effect(8, MAIL, item="sorry")], ["repeated 8"]),
        ([mail], [effect(8, MAIL, item="sorry")], ["missing 1", "repeated 8"]),  # another mail is not the one
        ([effect(1, action=Action.UNSURE)], [effect(1, action=Action.UNSURE)] * 2, ["unseen 1"]),
        # The second run takes the order back to an earlier state.
        ([update(1, s=1), update(2, s=2)], [update(1, s=1), update(2, s=2), update(1, s=1)], ["repeated 1"]),
    ],
)
def test_a_repeat_is_harm_only_if_it_changes_something(usual, crashed, differences):
    assert compare(usual, crashed) == differences


@pytest.mark.parametrize(
    ("first_run", "second_run", "differences"),
    [
        ([(1, "code")], [(1, None)], ["repeated 1"]),  # back to the value of its INSERT
        ([(1, "code")], [(1, "code")], []),
        ([(1, "code"), (2, "code")], [(1, None), (2, None)], ["repeated 1"]),  # a full save carries it on
        ([(1, "draft"), (2, "code")], [(1, "draft")], ["repeated 1"]),  # back to that of an earlier line
        ([(1, "draft"), (2, "code")], [(1, "draft"), (2, "code")], []),  # and forward again
        ([(1, "code"), (2, None)], [(1, "code"), (2, None)], []),  # every request ends with NULL
        ([(1, None), (2, "code")], [(1, "code")], []),  # a full save writes back what it has read
        ([(1, None), (2, "code")], [(1, None)], ["repeated 1"]),
        ([(1, None), (2, "code", "by name")], [(1, "code")], []),  # the same row under another condition
    ],
)
def test_a_repeat_that_takes_a_field_back_is_judged_by_its_final_value(first_run, second_run, differences):
    def record(request, writes):
        updates = [update(line, *item, receipt=value and f"{value} {request}") for line, value, *item in writes]
        return [effect(9, owner=WEB, item="new", receipt=None), *updates]

    assert compare(record(1, first_run), record(3, first_run + second_run), second=record(2, first_run)) == differences


def test_the_insert_of_another_row_does_not_excuse_a_field_that_is_taken_back():
    def record(request):
        return [effect(9, owner=WEB, receipt=None), update(1, receipt=request), effect(2, item="next", receipt=None)]

    assert compare(record(1), [*record(3), update(1, receipt=None)], second=record(2)) == ["repeated 1"]


def test_the_value_of_another_row_in_a_loop_does_not_excuse_it_either():
    def record(request):
        return [update(1, "gift", receipt=None), update(1, "sale", receipt=request)]

    assert compare(record(1), [*record(3), *record(None)], second=record(2)) == ["repeated 1"]
    assert compare(record(1), record(3) * 2, second=record(2)) == []


def test_a_repeat_that_resets_an_incremented_counter_is_not_called_safe():
    reset, increment = update(1, n=0), OwnedEffect("task", effect(2, item="row").effect._replace(values={"n": ()}))
    assert compare([reset, increment], [reset, increment, reset]) == ["unseen 1"]
    assert compare([reset, increment], [reset, reset, increment]) == []


def test_a_lock_that_is_taken_again_with_another_token_is_no_harm():
    locks, unlock = [update(5, "lock", token=token) for token in range(4)], effect(6, action=Action.REMOVE, item="lock")
    assert compare([locks[0], unlock], [*locks[2:], unlock], second=[locks[1], unlock]) == []


def test_a_temporary_file_that_a_crash_leaves_behind_is_no_harm():
    def write(name):
        steps = ((1, Action.SET, name), (2, Action.SET, "invoice"), (2, Action.REMOVE, name))
        return [effect(line, EffectKind.FILE, action, item) for line, action, item in steps]

    assert compare(write("a"), [write("b")[0], *write("c")], second=write("d")) == []
    assert compare(write("a"), write("b")[:1], second=write("d")) == ["missing 2"]


def test_a_full_save_may_write_back_a_counter_that_another_task_has_incremented():
    increment = OwnedEffect("next", effect(2).effect._replace(values={"n": ()}))
    order, saves = effect(9, owner=WEB, n=0), [update(1, n=0, paid=True), update(1, n=1, paid=True)]
    assert compare([order, saves[0], increment], [order, saves[0], increment, saves[1]]) == []
    # Without the insert, nothing shows that the task leaves the counter alone.
    assert compare([saves[0], increment], [saves[0], increment, saves[1]]) == ["unseen 1"]


def test_a_cache_entry_that_a_second_run_changes_may_be_a_counter():
    one, two = (effect(1, EffectKind.REDIS, Action.CACHE, "quota", n=n) for n in (1, 2))
    assert (compare([one], [one, one]), compare([one], [one, two])) == ([], ["unseen 1"])


def test_an_effect_of_a_shared_helper_names_its_caller():
    usual = [OwnedEffect("task", mail.effect._replace(stack=("util.py:3", f"tasks.py:{line}"))) for line in (7, 8)]
    (difference,) = compare_effects(Reference([Recording(usual)]), Recording(usual[:1]), disrupted=())
    assert (difference.where, difference.caller) == ("util.py:3", "tasks.py:8")


def test_what_is_not_seen_matters_only_in_a_body_that_was_repeated_or_interrupted():
    child = effect(1, EffectKind.PROCESS)
    assert compare([child], [child], disrupted=()) == []
    assert compare([child], [child]) == ["unseen 1"]
    assert compare([mail, flag], [mail, flag], disrupted=(), interrupted=[mail]) == ["unseen 1"]
    assert compare([flag], [flag, mail], second=[flag, mail]) == ["unseen 1"]  # not every request has it


def test_a_second_publication_is_judged_by_its_task_only_if_that_is_recorded():
    publication = effect(1, PUBLISH, target="next")
    assert compare([publication], [publication] * 2, tasks={"next": 1}) == []
    assert compare([publication], [publication] * 2) == ["unseen 1"]


def test_a_relay_makes_up_for_the_web_server_and_one_that_records_nothing_leaves_a_doubt():
    def list_effects(owner, line):
        return [effect(line, PUBLISH, owner=owner, target="next"), update(line + 1, owner=owner, target="outbox")]

    order = effect(1, owner=WEB)
    usual = [order, *list_effects(WEB, 2)]
    assert compare(usual, [order], disrupted=[WEB]) == ["missing 2", "missing 3"]
    assert compare(usual, [order, *list_effects(RELAY, 20)], disrupted=[WEB], tasks={"next": 1}) == []
    assert compare(usual, [order], disrupted=[WEB], tasks={"next": 1}) == ["unseen 3"]
    assert compare(usual, []) == []  # in a task's crash, the web server has had its turn


@pytest.mark.parametrize(("runs", "is_missing"), [(1, True), (2, False)])
def test_a_run_that_may_be_an_earlier_requests_does_not_make_up_for_a_publication(runs, is_missing):
    ended_before_its_task = Recording([effect(1, PUBLISH, target="next")])
    differences = compare_effects(
        Reference([ended_before_its_task] * 2), Recording([], {"next": runs}), disrupted=["task"]
    )
    assert bool(differences) == is_missing


class Crashed(Exception):
    pass


def run_body(body, world, recorded, crash_before=None):
    """Run a body against the model, and record its effects as the agent would."""
    row, done = deepcopy(world["row"]), 0
    for line, (step, is_guarded) in enumerate(body):
        if is_guarded and row["done"]:
            continue
        if step == "insert_once" and (line, "once") in world["log"]:
            continue
        if done == crash_before:
            raise Crashed
        done += 1
        if step in ("mail", "insert", "insert_once"):
            world["log"].append((line, step.partition("_")[2]))
            recorded.append(effect(line, MAIL if step == "mail" else SQL, item=str(line), target=step))
            continue
        change = {"count": {"n": row["n"] + 1}, "flag": {"done": True}, "state": {"state": line}, "touch": {}}[step]
        row |= change
        written = row if world["saves_all"] else change
        world["row"] |= written
        recorded.append(update(line, **written))


@pytest.mark.parametrize("seed", range(300))
def test_a_crash_has_a_difference_exactly_if_the_world_ends_differently(seed):
    chance = random.Random(seed)
    steps = ["mail", "insert", "insert_once", "count", "flag", "state", "touch"]
    body = [(step, chance.random() < 0.4) for step in chance.sample(steps, chance.randint(1, 5))]
    start = {"row": {"n": 0, "done": False, "state": -1}, "log": [], "saves_all": chance.random() < 0.5}
    expected, usual = deepcopy(start), []
    run_body(body, expected, usual)
    for crash_before in range(1, len(usual) + 1):
        world, recorded = deepcopy(start), []
        try:
            run_body(body, world, recorded, crash_before)
        except Crashed:
            assert crash_before < len(usual)
        run_body(body, world, recorded)
        is_same = (world["row"], sorted(world["log"])) == (expected["row"], sorted(expected["log"]))
        has_touched = all(one.site in {other.site for other in recorded} for one in usual)  # a timestamp counts too
        assert (compare(usual, recorded) == []) == (is_same and has_touched), (body, crash_before)


def say(*words):
    return mail._replace(effect=mail.effect._replace(content=words))


@pytest.mark.parametrize(
    ("crashed", "differences"),
    [
        ([insert, say("order 3", "eur 50")], []),  # its id differs in every request
        ([insert, say("order 3", "eur 0")], ["altered 1"]),
        ([insert, say("order 3", "eur 50"), say("order 3", "eur 0")], ["repeated 1", "altered 1"]),
        ([insert, say("order 3", "eur 50"), say("order 3", "eur 50")], ["repeated 1"]),
        ([insert, say("order 3", "not", "eur 50")], ["altered 1"]),
        ([insert, say("eur 50")], ["altered 1"]),  # the word that differs in every request is blank
        ([insert, say("order 3", "eur 50"), say("eur 50")], ["repeated 1", "altered 1"]),
        ([insert, say("order 3", "eur 50"), say("order 3")], ["repeated 1", "altered 1"]),
        ([insert, say("order 3", "eur 50"), say("order 4", "eur 50")], ["repeated 1"]),  # a stamp
        ([effect(3, item="order", total=0), say("order 3", "eur 50")], ["altered 3"]),
        ([say("order 3", "eur 0")], ["missing 3", "altered 1"]),
    ],
)
def test_an_effect_with_other_content_is_undecided(crashed, differences):
    first, second = ([insert, say(f"order {n}", "eur 50")] for n in (1, 2))
    assert compare(first, crashed, second=second) == differences


def test_a_missing_value_in_the_place_of_a_varying_word_is_other_content():
    def send(text):
        return [say(*Digests(b"salt").describe_words(text))]

    def list_verdicts(template, values):
        usual, second = send(template % "a1b2"), send(template % "c3d4")
        return [compare(usual, send(template % value), second=second) for value in values]

    for template in ("Your code is %s.", "Open https://shop.example/invite/%s now", "Note: None. Code: %s"):
        assert list_verdicts(template, ["None", "undefined", "e5f6", "Nonesuch"]) == [["altered 1"]] * 2 + [[]] * 2
    assert list_verdicts('{"note": null, "code": "%s"}', ["None", "e5f6"]) == [["altered 1"], []]


def test_a_token_that_a_later_write_may_have_cleared_is_not_called_harm():
    def record(*tokens, is_cleared=True):
        takes = [update(1, "by id", code=token) for token in tokens]
        return [*takes, update(2, f"by {tokens[-1]}", code=None if is_cleared else tokens[-1])]

    assert compare(record("a"), record("c", "d"), second=record("b")) == ["unseen 1"]
    kept = [record(*tokens, is_cleared=False) for tokens in ("a", "cd", "b")]
    assert compare(*kept[:2], second=kept[2]) == ["repeated 1"]


def test_fewer_words_are_no_other_content_if_their_number_differs_without_a_crash():
    assert compare([say("dear", "a", "b")], [say("dear", "f")], second=[say("dear", "c", "d", "e")]) == []


def test_the_messages_of_a_loop_may_differ_from_each_other_but_not_lose_a_word():
    first, second, third = ([say("dear", f"code {n}"), say("dear", "admin", f"code {n}")] for n in range(3))
    assert compare(first, third[::-1], second=second) == []
    assert compare(first, [third[0], say("dear", "admin")], second=second) == ["altered 1"]


def test_the_order_in_which_two_lines_write_one_column_is_no_other_content():
    first, second = effect(1, item="a", name="a"), effect(2, item="b", name="b")
    assert compare([first, second], [second, first]) == []


def test_a_repeated_pipeline_counts_only_the_command_that_it_is_named_after():
    increment = effect(1, EffectKind.REDIS, Action.ADD, "visits", target="INCRBY visits")
    expiry = effect(1, EffectKind.REDIS, Action.SET, "visits", target="EXPIRE visits")
    reference = Reference([Recording([increment, expiry], {})] * 2)

    (repeat,) = compare_effects(reference, Recording([increment, expiry] * 2, {}), disrupted=["task"])

    assert (repeat.target, repeat.count, repeat.expected) == ("INCRBY visits", 2, 1)
