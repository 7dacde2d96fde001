"""What `[app]` declares, and the properties that keep a verdict free of times, names and advice."""

import random
from dataclasses import replace

import pytest

from celery_accounting.effects.digests import NULL
from celery_accounting.faults import MAX_ATTEMPTS, Fault, FaultEvent, FaultEventKind
from celery_proof.diagnosis.acceptance import apply_acceptances
from celery_proof.diagnosis.model import choose_exit_code
from celery_proof.diagnosis.ranking import rank_findings
from celery_proof.diagnosis.replay import NeedsNewTrials
from celery_proof.diagnosis.report.assumptions import list_assumptions
from celery_proof.diagnosis.report.render import render_text
from celery_proof.diagnosis.unmatched import check_column_names
from celery_proof.proof.judge.continuation import Continuation
from celery_proof.proof.judge.excuses import RecordedFailure
from celery_proof.proof.judge.model import Handling
from celery_proof.proof.judge.occasion import can_be_high, is_long_task
from celery_proof.proof.judge.stored_harms import list_hidden_doubts, list_row_harms
from celery_proof.proof.judge.verdict import ERROR_POLICY, analyze, judge_trial
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.mechanism import Mechanism
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.row import NextTick
from celery_proof.proof.shared_trials import is_claim_standing, plan_shared_deploys
from celery_proof.proof.wording import describe_noted_error
from celery_proof.tests.support.recordings import list_recordings, load_recording
from celery_proof.tests.support.trials import TASK, call, insert, make_trial, save, update
from celery_proof.tests.unit.proof.test_severity import make_usual, time_run
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.system.file.schema import Application

MAIL = call("mail", "smtp:25", line=1)
OTHER_MAIL = call("mail", "smtp:25", line=2)
POST = call("http", "POST crm.test/leads", line=3)
PROGRESS = call("redis", "PUBLISH progress", line=4)
BUGS = [name for name in list_recordings("bugs/*") if name.endswith("-buggy")]
SAMPLE = [*BUGS, *random.Random(0).sample([*list_recordings(), *list_recordings("races/*")], 10)]


def declare(usual, **keys):
    return replace(usual, declared=Declarations.from_table(Application.model_validate(keys)))


def summarize(row):
    return " ".join([row.outcome, *(f"{harm['severity']} {harm['leaves']}" for harm in row.diagnoses)])


@pytest.mark.parametrize(
    ("usual_effects", "effects", "trial", "with_key", "without_key"),
    [
        ([MAIL], [], Trial.TASK_ERROR, "lost high loss", "noted"),
        ([POST], [], Trial.TASK_ERROR, "lost high loss", "noted"),
        ([PROGRESS, POST], [PROGRESS], Trial.TASK_ERROR, "lost high loss", "lost low bookkeeping"),
        ([POST], [POST], Trial.TASK_ERROR, "noted", "noted"),  # nothing is missing
        ([POST], [], Trial.WEB_ERROR, "noted", "noted"),  # the work was never accepted
        ([insert("orders", "a")], [], Trial.TASK_ERROR, "noted", "noted"),  # no outside call
    ],
)
def test_work_that_one_outside_error_loses_is_high_if_the_file_says_so(
    usual_effects, effects, trial, with_key, without_key
):
    evidence, usual = make_trial(usual_effects, effects, trial, failure="OSError")
    assert summarize(judge_trial(evidence, declare(usual, lost_work="high"))) == with_key
    assert summarize(judge_trial(evidence, usual)) == without_key


def fail_repeatedly(evidence, fault, attempts, *, then_passes):
    log = [FaultEvent("token", FaultEventKind.INJECTED, detail=str(number)) for number in range(attempts)]
    log += [FaultEvent("token", FaultEventKind.PASSED)] * then_passes
    point = replace(evidence.point, fault=fault, is_permanent=attempts > 1)
    return replace(evidence, crash=replace(evidence.crash, point=point), fault_log=log)


@pytest.mark.parametrize("effect", [MAIL, call("process", "convert", extra_faults=(Fault.REFUSED,))])
def test_exhausted_retries_stay_a_note(effect):
    evidence, usual = make_trial([effect], [], Trial.TASK_ERROR, failure="OSError")
    row = judge_trial(fail_repeatedly(evidence, Fault.REFUSED, 4, then_passes=False), declare(usual, lost_work="high"))
    assert (summarize(row), describe_noted_error(row)) == ("noted", "se rinde tras 4 intentos")


@pytest.mark.parametrize(
    ("run", "fault", "attempts", "ratings"),
    [
        ([MAIL], Fault.ANSWER_LOST, 1, "low mail_in_doubt"),
        ([MAIL], Fault.HANG_UP, 3, "low mail_in_doubt"),
        ([MAIL], Fault.HANG_UP, MAX_ATTEMPTS, "high repeat"),  # the retries never end
        ([POST], Fault.ANSWER_LOST, 1, "high repeat"),
        ([OTHER_MAIL, MAIL], Fault.ANSWER_LOST, 1, "high repeat low mail_in_doubt"),  # the first was not in doubt
        ([MAIL, MAIL._replace(item="second")], Fault.ANSWER_LOST, 1, "high repeat"),  # nor was a loop's first
    ],
)
def test_only_a_mail_in_doubt_may_be_repeated_by_a_bounded_retry(run, fault, attempts, ratings):
    evidence, usual = make_trial(run, run * (attempts + 1), Trial.TASK_ERROR)
    evidence = fail_repeatedly(evidence, fault, attempts, then_passes=True)
    assert summarize(judge_trial(evidence, usual)) == f"effect_twice {ratings}"


@pytest.mark.parametrize(
    ("effect", "treatment", "guessed", "overruled"),
    [
        (call("http", "POST bank.test/v1/debits"), "work", "high payment", "low repeat"),
        (call("http", "POST app.test/*", payment_word="refund"), "work", "high payment", "low repeat"),
        (POST, "payment", "low repeat", "high payment"),
        (PROGRESS, "work", "low bookkeeping", "low repeat"),
        (call("redis", "RPUSH import:inprogress"), "bookkeeping", "low repeat", "low bookkeeping"),
    ],
)
def test_the_file_overrules_a_guess(effect, treatment, guessed, overruled):
    evidence, usual = make_trial([effect], [effect, effect])
    declared = declare(usual, treat_as={f"{effect.kind} {effect.target}": treatment})
    assert summarize(judge_trial(evidence, usual)) == f"effect_twice {guessed}"
    assert summarize(judge_trial(evidence, declared)) == f"effect_twice {overruled}"


def test_the_file_overrules_the_guess_that_a_column_dates_the_last_write():
    first = update("users", "level", 0, 5)
    (row,) = first.changes
    empty = {"last_warned": (NULL,)}
    first = first._replace(changes=(row._replace(before=row.before | empty),))
    repeat = first._replace(changes=(row._replace(before=row.after | empty, after={"last_warned": ()}, steps={}),))
    evidence, usual = make_trial([first], [first, repeat])
    declared = declare(usual, treat_as={"sql users.last_warned": "work"})
    assert not judge_trial(evidence, usual).effects
    assert judge_trial(evidence, declared).outcome == "unknown"
    entry = Fact.of("guessed_column", entry='treat_as."sql users.last_warned" = "work"')
    assert entry in list_assumptions(usual)
    assert entry not in list_assumptions(declared)


@pytest.mark.parametrize(("table", "is_guessed"), [("jobs", False), ("others", True)])
def test_the_file_overrules_the_guesses_about_a_handlers_column(table, is_guessed):
    declared = Declarations(treatments={"sql jobs.error_rate": "work", "sql jobs.next_step": "work"})
    fallback = update(table, "error_rate", 0, 5)
    assert RecordedFailure.is_record(fallback, declared, is_lasting=False) is is_guessed
    assert RecordedFailure.is_record(fallback, declared, is_lasting=True) is is_guessed
    assert RecordedFailure.is_record(save(fallback, update(table, "state", 0, 5)), declared, is_lasting=True)

    evidence, usual = make_trial([MAIL], [], Trial.TASK_ERROR, next_tick=NextTick(task=TASK, interval=60))
    handling = Handling(records=[update(table, "next_step", 0, 5)])
    analysis = replace(analyze(evidence, ERROR_POLICY, usual), handling=handling, declared=declared)
    assert Continuation(analysis).is_rescheduled is is_guessed


def test_a_mistyped_column_is_named_with_the_nearest_one():
    _evidence, usual = make_trial([update("jobs", "error_rate", 0, 5)], [])
    (fact,) = check_column_names(declare(usual, treat_as={"sql jobs.eror_rate": "work", "sql jobs.error_rate": "work"}))
    assert (fact.values["entry"], fact.values["nearest"]) == ("sql jobs.eror_rate", "sql jobs.error_rate")


def test_a_doubt_beside_an_accepted_payment_is_rated_by_itself():
    run = [call("process", "convert", line=7), call("http", "POST bank.test/charges")]
    row = judge_trial(*make_trial(run, run * 2, Trial.TASK_ERROR))
    harms = list_row_harms(row, ())
    (doubt,) = list_hidden_doubts(row, harms, accepted=harms)
    assert (row.doubt_rating.damage, doubt.rating.damage) == ("payment", "unknown")


def test_a_doubt_that_is_now_demonstrated_is_not_fixed(tmp_path):
    undecided, lost = (load_recording(f"races/lost-{name}_errback", tmp_path / name) for name in ("unseen", "idle"))
    assert "Corregido" not in render_text(lost.replay(), undecided.replay())


def test_a_harm_that_is_now_an_accepted_doubt_is_not_fixed(tmp_path):
    undecided, lost = (load_recording(f"races/lost-{name}_errback", tmp_path / name) for name in ("unseen", "idle"))
    report = undecided.replay()
    tables = tuple(replace(offer, reason="known") for finding in rank_findings(report) for offer in finding.offers)
    accepted = apply_acceptances(replace(report, acceptances=tables))
    assert not rank_findings(accepted)
    assert "Corregido" not in render_text(accepted, lost.replay())


def test_lost_work_that_the_file_makes_a_note_is_not_fixed(tmp_path):
    recording = load_recording("races/lost-idle_errback", tmp_path)
    as_harm = recording.replay()
    file = tmp_path / "experiment.toml"
    file.write_text(file.read_text().replace('lost_work = "high"', 'lost_work = "note"'))
    as_note = recording.replay()
    assert len(rank_findings(as_note)) < len(rank_findings(as_harm))
    assert "Corregido" not in render_text(as_note, as_harm)


def test_the_doubts_of_two_tasks_are_two_findings(tmp_path):
    report = load_recording("races/lost-unseen_errback", tmp_path).replay()
    row = next(row for row in report.crashes if row.is_undecided)
    other = replace(row, point=replace(row.point, task="other"), diagnoses=())
    assert len(rank_findings(report)) == 1
    assert len(rank_findings(apply_acceptances(replace(report, crashes=(*report.crashes, other))))) == 2


def test_a_counter_that_is_declared_work_is_not_excused():
    first, second = (update("exams", "attempts", number, number + 1, line=9) for number in (0, 1))
    evidence, usual = make_trial([first, MAIL], [first, second, MAIL], Trial.TASK_ERROR)
    assert judge_trial(evidence, usual).outcome == "once"
    assert judge_trial(evidence, declare(usual, treat_as={"sql exams": "work"})).outcome == "effect_twice"


@pytest.mark.parametrize(
    ("steps", "keys", "facts"),
    [
        ([2.0, MAIL], {}, ['measured_tasks long_tasks = ["work"]']),
        ([MAIL], {"brief_tasks": ("other",)}, ['measured_tasks brief_tasks = ["other", "work"]']),
        ([2.0, MAIL], {"brief_tasks": (TASK,)}, ["ran_long `work`"]),
        ([POST], {"brief_tasks": (TASK,), "treat_as": {"http": "work"}}, ["quick_mocks `work`"]),
        ([PROGRESS], {"long_tasks": (TASK,)}, ['guessed_bookkeeping treat_as."redis PUBLISH progress" = "work"']),
    ],
)
def test_the_report_lists_what_the_file_leaves_open(steps, keys, facts):
    usual = declare(make_usual(time_run(*steps)), **keys)
    assert [" ".join([fact.code, *fact.values.values()]) for fact in list_assumptions(usual)] == facts


def test_a_task_cannot_be_both_long_and_brief():
    with pytest.raises(ValueError, match="long_tasks"):
        Application(long_tasks=(TASK,), brief_tasks=(TASK,))


def test_a_replay_asks_for_the_omitted_trials_of_a_task_that_is_now_long(tmp_path):
    recording = load_recording("bugs/lms_digest_emails-buggy", tmp_path)
    file = tmp_path / "experiment.toml"
    file.write_text(file.read_text().replace("[app]", '[app]\nlong_tasks = ["bug.send_digest"]'))
    with pytest.raises(NeedsNewTrials, match="long_tasks"):
        recording.replay()


def scale_times(observation, factor):
    """Return what a machine that is `factor` times as slow would have observed."""
    if not (observation and observation.events):
        return observation
    origin = int(observation.events[0].time)

    def scale(time):
        return origin + round((int(time) - origin) * factor)

    records = {
        name: [record._replace(time=scale(record.time)) for record in getattr(observation, name)]
        for name in ("operations", "reads", "queries")
    }
    events = [event._replace(time=str(scale(event.time))) for event in observation.events]
    return replace(observation, events=events, **records)


@pytest.mark.extended
@pytest.mark.parametrize("name", SAMPLE)
def test_the_speed_of_declared_tasks_changes_no_trial_or_severity(name, tmp_path):
    proof = load_recording(name, tmp_path).proof
    declared = Declarations({task: is_long_task(task, proof.usual) for task in proof.usual.runs})
    points = [trial.stands_in_for or trial.point for trial in proof.trials]

    def plan_and_judge(factor):
        baselines = [replace(old, observation=scale_times(old.observation, factor)) for old in proof.usual.baselines]
        usual = replace(proof.usual, baselines=baselines, declared=declared)
        trials = [replace(trial, observation=scale_times(trial.observation, factor)) for trial in proof.trials]
        return (
            [can_be_high(point, usual) for point in points],
            plan_shared_deploys(points, usual, ()),
            [is_claim_standing(trial, point, usual) for trial in trials for point in points],
            [summarize(judge_trial(trial, usual)) for trial in trials],
        )

    assert plan_and_judge(0.2) == plan_and_judge(1) == plan_and_judge(5)


@pytest.mark.extended
@pytest.mark.parametrize("name", SAMPLE)
def test_no_name_removes_a_harm_unlisted(name, tmp_path, monkeypatch):
    """A guess that fits every name, or none, stands for every renaming of the application."""
    proof = load_recording(name, tmp_path).proof
    rows = [(trial, judge_trial(trial, proof.usual)) for trial in proof.trials]
    harmful = [(trial, row) for trial, row in rows if row.diagnoses and not row.is_undecided]
    chance = random.Random(name)
    for fitting in (set(), set(Guess), set(Guess) - {Guess.AMOUNT}, set(chance.sample(list(Guess), len(Guess) // 2))):
        monkeypatch.setattr(Guess, "fits", lambda guess, _name, fitting=fitting: guess in fitting)
        usual = replace(proof.usual)  # without its cached guesses
        for trial, row in harmful:
            renamed = judge_trial(trial, usual)
            is_listed = renamed.outcome == "unknown" or renamed.is_undecided or set(renamed.excused) - set(row.excused)
            kept_outcomes = {finding.outcome for finding in renamed.findings}
            assert is_listed or kept_outcomes >= {finding.outcome for finding in row.findings}, (fitting, row.point)


@pytest.mark.extended
@pytest.mark.parametrize("name", SAMPLE)
def test_other_remedies_change_no_exit_code_and_no_table(name, tmp_path, monkeypatch):
    recording = load_recording(name, tmp_path)

    def judge():
        report = recording.replay()
        findings = rank_findings(report)
        tables = tuple(replace(offer, reason="known") for finding in findings for offer in finding.offers)
        accepted = apply_acceptances(replace(report, acceptances=tables))
        return choose_exit_code(report), [finding.severity for finding in findings], tables, choose_exit_code(accepted)

    before = judge()
    remedies = [mechanism.advice for mechanism in Mechanism]
    chance = random.Random(name)
    for mechanism in Mechanism:
        monkeypatch.setattr(mechanism, "advice", chance.choice(remedies))
    assert judge() == before
