"""Reports and comparisons in English: each whole, also of a run that was made in Spanish."""

import json
import re
import subprocess
import sys
from dataclasses import replace
from html import unescape

import pytest

from comun.i18n import language
from comun.i18n.language import LOCALE
from comun.installation import ROOT
from experimento.judgement.summary import summarize
from experimento.reconciliation.findings import END_TITLES, FINDING_TITLES
from experimento.reports.run_events import summarize_events
from experimento.runs.events import Event, EventKind
from experimento.runs.legacy_messages import translate_stored
from experimento.supervision.exit_events import NAME
from tests.simulated.experimento.reports.test_report import Page
from tests.support.made_run import make_run

MADE = """
import json
from dataclasses import replace
from comun.i18n import language
language.use("en")
from experimento.comparison import report as comparison_report
from experimento.comparison.two_runs import compare_two_runs as compare
from experimento.judgement.measures import measure_run as measure
from experimento.reports.formats import FORMATS, render
from experimento.comparison.repetition import compare_runs
from tests.support.made_run import make_run
from tests.simulated.experimento.reports import test_report
closed = {"model": "closed", "threads": 100, "requests": 10, "pause": 0.5, "lockstep": False, "timeout": 10.0}
made_with = {"of": "load", "machine": {"cores": 2, "memory": 8 << 30}, "settings": {}}
runs = {**test_report.RUNS, "closed": make_run(1000, fails=lambda n: 400 < n < 520, made_with=made_with, **closed)}
unfinished = "la ejecución no ha llegado a su final: se juzga lo que se hizo"
runs["again"] = replace(runs["met"], plan={"warnings": [unfinished]})
made = {name: {form: render(test_report.summary(run), form) for form in FORMATS} for name, run in runs.items()}
one, other = (measure(run) for run in (make_run(600), make_run(600, slowness=2)))
figures = {"two": compare(one, other), "six": compare_runs([one] * 3, [other] * 3)}
for name, found in figures.items():
    made[name] = {form: write("A", "B", found) for form, write in comparison_report.FORMATS.items()}
print(json.dumps(made))
"""
SPANISH = re.compile(
    r"\b(el|la|los|las|del?|que|con|un|una|por|se|sin|para|es|son|más|ninguna?|peticiones|consultas?|ejecución)\b"
)
# Another part's, or data: a reason that a service gave.
OF_OTHERS = (*END_TITLES.values(), *FINDING_TITLES.values(), "503: Sobrecarga")


@pytest.fixture(scope="module")
def made() -> dict[str, dict[str, str]]:
    """Everything in English, made by a process that chose it, as a command does."""
    done = subprocess.run([sys.executable, "-c", MADE], cwd=ROOT, check=True, capture_output=True, text=True)
    found: dict[str, dict[str, str]] = json.loads(done.stdout)
    return found


def test_no_report_and_no_comparison_has_a_word_of_spanish_in_it(made: dict[str, dict[str, str]]) -> None:
    for name, forms in made.items():
        for form, text in forms.items():
            shown = Page(text).words + " ".join(re.findall(r'(?:aria-label|title)="([^"]*)"', text))
            words = unescape(shown if form == "html" else text)
            for other in OF_OTHERS:
                words = words.replace(other, "").replace(other.lower(), "")
            words = words.replace("experimento.disponibilidad", "")  # the name of a JUnit class
            found = [words[max(0, at.start() - 60) : at.end() + 60] for at in SPANISH.finditer(words)]
            assert found == [], (name, form)


def test_the_page_says_which_language_it_is_in(made: dict[str, dict[str, str]]) -> None:
    page = made["closed"]["html"]
    assert '<html lang="en">' in page
    assert "100 threads × 10 requests" in page
    assert "With 95% confidence, between 99.63% and 100%." in made["met"]["html"]


def test_a_verdict_reads_as_an_english_engineer_would_write_it(made: dict[str, dict[str, str]]) -> None:
    told = made["met"]["text"].replace("\u202f", " ")
    assert "Requests: 1,000 = accepted 1,000 + refused by the service 0" in told
    assert "Verdict: Met\n" in told
    assert "✓ service>=99%: met · observed: 100%\n" in told
    assert "1,000 of 1,000 served; with 95% confidence, between 99.63% and 100%.\n" in told
    assert "met, against outages of up to 2 requests or 10\u202fms" in made["met"]["junit"]
    assert "“callcenter” ended 5 times (" in made["killed"]["text"]
    assert "Differs by more than sampling explains: B is slower in GET /status (p50" in made["two"]["text"]


def test_a_sentence_that_the_run_keeps_is_said_again(made: dict[str, dict[str, str]]) -> None:
    assert "Warning: the run did not finish: only the completed part is judged" in made["again"]["text"]


@pytest.mark.parametrize(
    ("spanish", "english"),
    [
        ("sin motivo anotado", "no reason noted"),
        ("1\u202f250 de 3\u202f000 dentro de 1,25\u202fs", "1,250 of 3,000 within 1.25\u202fs"),
        (
            "con un 95\u202f% de confianza, entre 0,5\u202f% y 99,99\u202f%",
            "with 95% confidence, between 0.5% and 99.99%",
        ),
        (
            "requisito «p99<0s»: el tiempo debe ser mayor que cero",
            "requirement “p99<0s”: the time must be longer than zero",
        ),
    ],
)
def test_what_is_said_again_keeps_its_values(spanish: str, english: str) -> None:
    assert translate_stored(spanish) == spanish
    assert translate_stored(english) == spanish
    with language.use_language("en"):
        assert translate_stored(spanish) == english
        assert translate_stored(english) == english


def test_sentences_within_sentences_have_an_end() -> None:
    with language.use_language("en"):
        assert translate_stored("requisito «a»: " * 100 + "1" * 400).startswith("requirement “a”: requirement “a”: ")


def test_what_is_quoted_from_a_file_stays_as_it_is_there() -> None:
    sentence = "requisito «p99»: no cumple"
    with language.use_language("en"):
        assert translate_stored(sentence) == "requirement “p99”: not met"
        assert translate_stored(sentence, ("no cumple",)) == "requirement “p99”: no cumple"


@pytest.mark.parametrize(
    "foreign",
    ["", "503: Sobrecarga", "{name}", "a b", "y 3 más o menos", " de ".join("abc" * 20), "requisito «a»: " * 9_999],
)
def test_what_is_no_sentence_of_ours_stays_as_it_is(foreign: str) -> None:
    with language.use_language("en"):
        assert translate_stored(foreign) == foreign


def test_the_pages_scripts_have_their_texts_where_they_are_translated() -> None:
    assert language.load_page_translations("es") == {}
    assert (LOCALE / "en/LC_MESSAGES/pages.mo").exists()
    found = language.load_page_translations("en")
    assert all(isinstance(text, str | list) for text in found.values())
    assert found["Está detenido: {names}."] == ["Stopped: {names}."] * 2  # for one thing and for many


def test_a_process_that_has_no_name_of_its_own_is_called_in_the_language_of_the_report() -> None:
    run = make_run(10)
    run = replace(run, events=[Event(EventKind.ENDED, NAME, run.records[5].intended, 0)])
    with language.use_language("en"):
        assert "api (one of its processes)" in summarize_events(summarize(run, []))[0].text
