"""Which pieces of shared work are those of request 7, whose task usually sends a mail and marks its row."""

import pytest

from celery_accounting.effects.digests import Digests
from celery_accounting.effects.parts import FAILURE
from celery_accounting.effects.record import Action, Effect, EffectKind, RowChange
from celery_proof.proof.compare.actors import Actor, Party
from celery_proof.proof.compare.patterns import Patterns
from celery_proof.proof.compare.sharing import Act, Attribution
from celery_proof.proof.model.recording import WEB, OwnedEffect, Recording

DIGESTS = Digests(b"salt")
VIEW = Actor(Party.OWN, WEB, "web")
TASK = Actor(Party.OWN, "deliver", "own")
NEXT = Actor(Party.NEXT, "deliver", "next")
CLIENT = Actor(Party.CLIENT, "deliver", "client")
NAMESAKE = Actor(Party.BACKGROUND, "deliver", "beat")
PERIODIC = Actor(Party.BACKGROUND, "sweep", "beat")


def describe(**columns):
    return {name: DIGESTS.describe(value) for name, value in columns.items()}


def make_effect(step, *, is_identical):
    """Return the effect of a step such as `mark 7 8`, which concerns the rows of requests 7 and 8."""
    verb, *numbers = step.split()
    recipients = ["ana@example.com" if is_identical else f"user{number}@example.com" for number in numbers]
    if verb in ("mail", "report", "digest"):
        text = {"mail": "Welcome", "report": "Report", "digest": "Welcome both"}[verb]
        words = DIGESTS.describe_words(recipients, text)
        return Effect(EffectKind.MAIL, "smtp", ("mail",), item=DIGESTS.identify(recipients, text), content=words)
    if verb in ("call", "keyless_call"):
        return Effect(EffectKind.HTTP, "POST hooks/*", (verb,), Action.SET if verb == "call" else Action.ADD, step)
    changes = []
    for number, recipient in zip(numbers, recipients, strict=True):
        row = describe(id=number, recipient=recipient, state="waiting", views=0)
        updates = {"mark": describe(state="sent"), "view": describe(views=1), "expire": describe(state="expired")}
        updates |= {"claim": describe(state="sending"), "release": describe(state="waiting")}
        before, after = (None, row) if verb == "add" else (row, updates[verb])
        changes.append(RowChange("mails", number, before, after))
    return Effect(EffectKind.SQL, "mails", (verb,), Action.ADD if verb == "add" else Action.SET, changes=changes)


def list_acts(script, *, is_identical=False):
    steps = [(actor, step) for actor, text in script.items() for step in text.split(", ")]
    return [Act(actor, make_effect(step, is_identical=is_identical)) for actor, step in steps]


def record_baseline(script, *, is_identical=False):
    return Recording([OwnedEffect(act.actor.owner, act.effect) for act in list_acts(script, is_identical=is_identical)])


def find_share(steps_by_actor, *, is_identical, has_overlap=False):
    """Return the verbs of the task's effects that are the request's, and those in doubt with a `?`."""
    usual = [{VIEW: f"add {number}", TASK: f"mail {number}, mark {number}"} for number in (1, 2)]
    baselines = [record_baseline(script, is_identical=is_identical) for script in usual]
    acts = list_acts({VIEW: "add 7"} | steps_by_actor, is_identical=is_identical)
    attribution = Attribution(Patterns(baselines), acts, has_overlap=has_overlap)
    share = attribution.find_share(baselines[0].count_sites())
    assert {change.row for _owner, effect in share.effects for change in effect.changes or ()} == {"7"}
    verbs = [effect.where for owner, effect in share.effects if owner != WEB]
    return " ".join(verbs + [f"{effect.where}?" for _owner, effect in share.doubts])


@pytest.mark.parametrize("is_identical", [False, True])
@pytest.mark.parametrize(
    ("steps", "share"),
    [
        ({TASK: "mail 6, mail 7, mark 6 7"}, "mail mark"),  # it also sends what an earlier crash left
        ({TASK: "mail 7, mail 7, mark 7"}, "mail mail mark"),
        ({NEXT: "mail 7, mail 8, mark 7 8"}, "mail mark"),  # the next request completes it
        ({TASK: "mail 7", NEXT: "mail 7, mark 7, mail 8, mark 8"}, "mail mail mark"),  # or repeats it
        ({TASK: "mail 7", PERIODIC: "mail 7, mark 7"}, "mail mail mark"),
        ({CLIENT: "mail 7, mail 8, mark 7 8"}, "mail mark"),
        ({NEXT: "mail 8, mark 8"}, ""),  # another's work makes up for nothing
        ({CLIENT: "mail 8, mark 8"}, ""),
        ({NAMESAKE: "mail 6, mark 6"}, ""),
        ({PERIODIC: "view 6 7, report 0"}, ""),
        ({TASK: "mail 7, mark 7", PERIODIC: "view 7, report 7", NAMESAKE: "mail 6, mark 6"}, "mail mark"),
        ({TASK: "mail 7", PERIODIC: "expire 7"}, "mail mark?"),  # the row ends in another way
        ({PERIODIC: "report 7, mark 7"}, "mark mail?"),  # a sweeper with its own wording
    ],
)
def test_a_request_has_the_work_on_its_own_rows(steps, share, is_identical):
    assert find_share(steps, is_identical=is_identical) == share


@pytest.mark.parametrize(
    ("steps", "personal_share", "identical_share"),
    [
        ({NEXT: "mail 8, mark 7 8"}, "mark", "mark mail?"),
        ({NEXT: "mail 7, mail 7, mail 8, mark 7 8"}, "mail mail mark", "mark mail?"),
        ({NEXT: "digest 7 8, mark 7 8"}, "mail mark", "mark mail?"),
        ({NAMESAKE: "mail 6"}, "", "mail?"),
        ({TASK: "mail 6, mail 7", NEXT: "mail 6, mail 7, mark 6 7"}, "mail mail mark", "mail mark mail?"),
    ],
)
def test_mails_that_do_not_match_the_rows_are_told_apart_only_by_recipient(steps, personal_share, identical_share):
    assert find_share(steps, is_identical=False) == personal_share
    assert find_share(steps, is_identical=True) == identical_share


def test_rows_prove_nothing_if_another_client_may_have_added_them():
    assert find_share({NEXT: "mail 7, mail 8, mark 7 8"}, is_identical=False, has_overlap=True) == "mail? mark?"


@pytest.mark.parametrize(
    ("actor", "step", "parts", "is_failed"),
    [
        (PERIODIC, "expire 7", {FAILURE: "failed"}, True),
        (PERIODIC, "expire 6", {FAILURE: "failed"}, False),  # another request's row
        (PERIODIC, "view 7", {}, False),
        (TASK, "expire 7", {FAILURE: "failed"}, False),  # its own handler
    ],
)
def test_a_sweeper_records_the_failure_only_of_the_row_that_it_marks(actor, step, parts, is_failed):
    addition = make_effect("add 7", is_identical=False)
    mark = make_effect(step, is_identical=False)
    mark = mark._replace(changes=[row._replace(parts=parts) for row in mark.changes])
    baseline = Recording([OwnedEffect(WEB, addition)])

    attribution = Attribution(Patterns([baseline] * 2), [Act(VIEW, addition), Act(actor, mark)])
    assert attribution.find_share(baseline.count_sites()).is_failed_by_sweeper is is_failed


@pytest.mark.parametrize(
    ("usual_rows", "sweep", "verbs", "is_released"),
    [
        ((1, 2), "mail 7, mark 7", "claim mail mark", False),
        ((1, 2), "mail 6, mark 6", "claim", False),  # the row of an earlier trial
        ((1, 2), "release 7", "claim", True),
        ((1, 2), "release 6", "claim", False),
        ((1, 2), "release 7, mail 7, mark 7", "claim mail mark", False),
        ((1, 2), "view 7", "claim", False),
        ((7, 7), "release 7", "claim", False),  # every request changes that row
    ],
)
def test_a_prepared_row_belongs_to_the_request_that_claims_it(usual_rows, sweep, verbs, is_released):
    baselines = [record_baseline({TASK: f"claim {row}, mail {row}, mark {row}"}) for row in usual_rows]
    attribution = Attribution(Patterns(baselines, is_prepared=True), list_acts({TASK: "claim 7", PERIODIC: sweep}))

    share = attribution.find_share(baselines[0].count_sites())

    assert [effect.where for _owner, effect in share.effects] == verbs.split()
    assert share.is_released_by_sweeper is is_released
    assert share.is_closed_by_sweeper is verbs.endswith("mark")


@pytest.mark.parametrize(
    ("message", "sweep", "is_in_doubt"),
    [
        ("call", "keyless_call 7, mark 7", True),
        ("call", "release 7, keyless_call 7", True),
        ("call", "release 6, keyless_call 6", False),
        ("call", "call 7, mark 7", False),
        ("mail", "release 7, mail 7", True),
        ("mail", "release 7, report 7", False),  # an alert
    ],
)
def test_a_sweepers_own_version_of_a_message_may_be_a_repeat(message, sweep, is_in_doubt):
    usual = [{TASK: f"claim {row}, {message} {row}, mark {row}"} for row in (1, 2)]
    baselines = [record_baseline(script, is_identical=True) for script in usual]
    acts = list_acts({TASK: f"claim 7, {message} 7", PERIODIC: sweep}, is_identical=True)

    share = Attribution(Patterns(baselines, is_prepared=True), acts).find_share(baselines[0].count_sites())

    assert any(effect.where == message for _owner, effect in share.doubts) is is_in_doubt


@pytest.mark.parametrize(("reported_row", "is_in_doubt"), [(7, True), (6, False)])
def test_what_a_sweep_does_for_another_request_leaves_no_doubt(reported_row, is_in_doubt):
    sweep = f"report {reported_row}, mark 6, mark 7"

    assert ("mail?" in find_share({PERIODIC: sweep}, is_identical=False)) is is_in_doubt
