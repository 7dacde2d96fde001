"""A report opens and ends with a line for each high finding, which names its fix."""

import re
from dataclasses import replace

import pytest

from celery_proof.diagnosis import history
from celery_proof.diagnosis.ranking import rank_findings
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report.fixes import locate_fix
from celery_proof.proof.model.row import ErrorOutcome
from celery_proof.tests.support.recordings import load_recording
from celery_proof.tests.unit.diagnosis.test_acceptance import CHARGE, MAIL, SQL
from celery_proof.tests.unit.diagnosis.test_errors import ERROR_TABLE, RECOVERED, RETRIED_CHARGE, fail, judge_errors
from celery_proof.tests.unit.diagnosis.test_high_findings import SWALLOWED
from celery_proof.tests.unit.diagnosis.test_ranking import crash, write_body
from celery_proof.tests.unit.diagnosis.test_report_claims import DOUBT, PATCH
from celery_proof.tests.unit.diagnosis.test_reports import EARLY, report
from comun.i18n.language import use_language
from experimento.causes.model import Fact
from tests.support.releases import FIXTURES, WITH_EVIDENCE

DEFECT = "`work`: a retry repeats an effect (call POST bank.test/charges twice)"
LAST_ROWS = 22  # of 24: the page's path and the prompt follow the report


@pytest.fixture(autouse=True)
def english():
    with use_language("en"):
        yield


def read_opening(diagnosis):
    return render.render_text(diagnosis, None).partition("\n\n")[0]


def read_page_headline(diagnosis):
    heading = re.search(r"<h1>(.*?)</h1>", render.render_page(diagnosis, None))[1]
    return re.sub(r"<.*?>", "", heading)


def test_the_report_opens_and_ends_with_the_same_lines():
    diagnosis = judge_errors([RETRIED_CHARGE])
    opening, *_details, closing, _next_step = render.render_text(diagnosis, None).split("\n\n")
    assert opening.startswith(f"High severity:\n  ✕ 1. {DEFECT}. work.py:1: ")
    assert closing == opening


def test_a_doubt_and_a_prediction_say_what_they_are():
    opening = read_opening(judge_errors([SWALLOWED, DOUBT], risks=(EARLY,), patch=PATCH))
    assert re.search(r"≈ \d\. `work`, undecided: unseen mail\. work\.py:3: ", opening)
    assert re.search(r"≈ \d\. `work`, predicted: early acknowledgement\. Set `task_acks_late`", opening)


def test_without_a_proof_the_setting_is_named_as_the_application_spells_it():
    diagnosis = replace(report(), patch=PATCH, names={"task_acks_late": "CELERY_TASK_ACKS_LATE"})
    assert "Set `CELERY_TASK_ACKS_LATE`" in read_opening(diagnosis)


def test_an_accepted_finding_has_no_line():
    assert "High severity" not in render.render_text(judge_errors([RETRIED_CHARGE], ERROR_TABLE), None)


def test_an_interrupted_proof_does_not_present_its_list_as_complete():
    diagnosis = judge_errors([RETRIED_CHARGE], notes=(Fact("interrupted"),))
    assert read_opening(diagnosis).startswith("High severity, as far as the proof got:")


@pytest.mark.parametrize(("total", "shown"), [(3, 3), (12, 12), (30, 14)])
def test_the_last_screen_has_each_place_or_counts_the_rest(total, shown):
    bodies = [write_body(f"task{number}", CHARGE, SQL) for number in range(total)]
    diagnosis = judge_errors([fail(1, ErrorOutcome.REPEATED, body=body, repeated=body[:1]) for body in bodies])
    screen = "\n".join(render.render_text(diagnosis, None, width=80).splitlines()[-LAST_ROWS:])
    closing = screen.partition("High severity:")[2]
    assert read_opening(diagnosis).count(".py:1") == total
    assert closing.count(".py:1") == shown
    assert (f"and {total - shown} more, at the top" in closing) is (shown < total)


@pytest.mark.parametrize(
    ("lines", "other_lines", "place"),
    [
        (("tasks.py:9", "db.py:3"), ("tasks.py:10", "db.py:3"), "tasks.py:9"),  # both call `sql()`
        (("tasks.py:9", "db.py:3"), ("tasks.py:10", "mail.py:7"), "tasks.py:9"),  # only this one does
        (("tasks.py:9", "jobs.py:51"), ("tasks.py:9", "jobs.py:60"), "tasks.py:9 → jobs.py:51"),  # the task delegates
        (("", ""), ("", ""), ""),  # no line was recorded
    ],
)
def test_the_place_is_the_line_that_tells_the_effect_apart(lines, other_lines, place):
    effects = zip(write_body("work", SQL, MAIL), (lines, other_lines), strict=True)
    body = [replace(effect, own_line=own_line, where=where) for effect, (own_line, where) in effects]
    diagnosis = replace(judge_errors([crash(body, 1, repeated=body[:1])]), request_effects=tuple(body))
    assert locate_fix(diagnosis, rank_findings(diagnosis)[0]) == place


def test_a_lock_that_another_run_deletes_is_fixed_at_that_deletion(tmp_path):
    diagnosis = load_recording("races/overlap-careless_key", tmp_path).replay()
    deletion = re.search(r"but deletes it \((.*?)\)", render.render_text(diagnosis, None))[1]
    assert f"{deletion}: Release the lock only in the run that took it." in read_opening(diagnosis)


@pytest.mark.parametrize("release", WITH_EVIDENCE)
def test_a_stored_report_of_a_release_opens_with_its_lines(release):
    assert re.search(r"✕ 1\. .* orders\.py:\d+", read_opening(history.read_report(FIXTURES / release / "replay")))


def test_markdown_keeps_its_headline_and_has_the_lines_once():
    text = render.FORMATS["markdown"](judge_errors([RETRIED_CHARGE]), None)
    assert text.startswith("## 1 risk")
    assert text.count("High severity") == 1
    assert text.index("High severity") < text.index("What can go wrong")


def test_the_page_is_headed_by_the_worst_defect_and_not_by_counts():
    options = {"is_high_only": True, "omitted_trials": 7}
    diagnosis = judge_errors([DOUBT, RETRIED_CHARGE], risks=(EARLY,), **options)
    assert read_page_headline(diagnosis) == DEFECT.replace("`", "")
    assert "7 rare faults were left out" in render.render_page(diagnosis, None)
    all_clear = "No high finding; tried: errors; not tried: crashes, overlaps"
    assert read_page_headline(judge_errors([RECOVERED], **options)) == all_clear


def test_an_all_clear_has_one_line_of_limits_and_the_page_has_the_rest():
    diagnosis = judge_errors([RECOVERED], unexamined=(Fact("redis_servers"), Fact("no_overlaps")))
    text = render.render_text(diagnosis, None, width=80)
    assert "\nNot tried: races between different requests, other code paths, other data.\n" in text
    assert "Not examined:\n  Two runs of a task at once. Add `--overlaps`.\n\n" in text
    assert "its replicas" in render.render_page(diagnosis, None)
