"""What the page credits to a change, on synthetic runs of an own system whose outages are known."""

import json
import re
from dataclasses import replace

import pytest

from experimento.reports.requirements import spell_requirement
from experimento.runs import records
from experimento.runs.detection import DETECTION, INJECTION
from experimento.runs.events import Event, EventKind
from experimento.stats.requirements import parse_requirement
from tests.simulated.experimento.comparison.test_before_after_page import compare, read_page
from tests.simulated.experimento.faults.test_masking import at, load, sighting
from tests.simulated.experimento.faults.test_own_faults import make_busy_heartbeat
from tests.support.made_run import write_run

CREDITED = "se atribuye al cambio"
EDITED = {"app.py": "2"}
FAULT = {"name": "crash", "action": "command", "arguments": {}, "lasts": 10, "is_repeated": False}


def write_side(
    folder, run, *, requirement, inject="stop.sh", files=None, monitor="", period="", is_unconfirmed=False, edited=()
):
    entries = [{"key": "fault.inject", "item": "crash", "value": inject}]
    entries += [{"key": "fault.confirm_command", "item": "crash", "value": "ping.sh"}] * (not is_unconfirmed)
    entries += [{"key": "monitor.command", "value": monitor}] if monitor else []
    entries += [{"key": "monitor.period", "value": period}] if period else []
    system_files = {"digests": files or {"app.py": "1"}, "left_out": [], "is_cut": False, "edited": edited}
    plan = {"requirements": [requirement], "experiment_file": entries, "fault": FAULT, "system_files": system_files}
    run_folder = write_run(replace(run, plan={**run.plan, **plan}), folder / "crash" / "run")
    for name, document in ((INJECTION, run.injections and run.injections[0]), (DETECTION, run.observations)):
        if document:
            records.write_document(run_folder / name, document)
    (folder / "crash" / "folder").touch()
    row = {"fault": "crash", "exit": 0, "injected": at(5), "undone": at(15), "is_unconfirmed": is_unconfirmed}
    (folder / "faults.json").write_text(json.dumps({"faults": [row]}))
    return folder


def crashed(outage, *, hold=10, seconds=25):
    """Return a run whose fault begins at second 5, and whose clients have no service for `outage` seconds."""
    events = [Event(EventKind.INJECTED, "crash", at(5)), Event(EventKind.UNDONE, "crash", at(5 + hold))]
    run = load(seconds, lambda time: 5 <= time < 5 + outage)
    return replace(run, events=events, injections=[{"injected": at(5), "undoing": at(5 + hold)}])


def monitored(delay, poll=10_000, *, inject_time=0, spread=0.01, period=1):
    """Return six faults that the monitor reports after about `delay` seconds, and that are then undone."""
    ends = {start: start + inject_time + delay * (1 + start * spread) for start in range(1, 25, 4)}
    repetitions = [
        {"wait": 0, "failure": sighting(start, start + inject_time, end), "recovery": sighting(end, end, end + 0.1)}
        for start, end in ends.items()
    ]
    observations = {
        "fault": "crash", "source": "command", "monitor": "python", "seed": 0, "spread": 1, "period": period,
        "timeout": 10**7, "poll": poll, "planned": 6, "repetitions": repetitions, "false_alarms": [],
        "healthy": 10**7, "blind": 0, "stopped": None,
    }  # fmt: skip
    run = load(25, lambda time: any(start <= time < end for start, end in ends.items()))
    return replace(run, observations=observations)


@pytest.fixture
def show(tmp_path):
    def compare_sides(before, after, requirement, *options, earlier=None, **later):
        first = write_side(tmp_path / "a", before, requirement=requirement, **earlier or {})
        second = write_side(tmp_path / "b", after, requirement=requirement, **later)
        compare(first, second, *options)
        is_green = 'class="verdict" data-state="met"' in (second / "compare.html").read_text(encoding="utf-8")
        return " ".join(read_page(second).split()), is_green

    return compare_sides


def test_a_failover_is_credited_with_the_share_during_the_fault(show):
    page, is_green = show(crashed(10), crashed(0), "masked>=90%", "--title", "<b>Réplica</b>", files=EDITED)
    assert is_green
    assert "Táctica: <b>Réplica</b> Qué cambió: el contenido de app.py." in page
    assert "«crash» (stop.sh); se provocó una vez y se mantuvo 10 s." in page
    assert "Durante el fallo, las peticiones servidas fueron 0 % (0 de 500) antes y 100 %" in page
    assert CREDITED in page


def test_usual_failures_after_the_undo_do_not_prolong_the_fault(show):
    def fails_twice_a_second(time):
        return round(time * 100) % 50 == 24

    before = replace(crashed(10), records=load(25, lambda time: 5 <= time < 15 or fails_twice_a_second(time)).records)
    after = replace(crashed(0), records=load(25, fails_twice_a_second).records)
    page, _is_green = show(before, after, "masked>=90%", files=EDITED)
    assert "0 % (0 de 500) antes y 96 % (480 de 500) después" in page


def test_a_watchdog_is_credited_with_the_time_without_service(show):
    page, is_green = show(crashed(10.4), crashed(0.8), "time_without_service<2s", files=EDITED)
    assert is_green
    assert "Tiempo sin servicio para los clientes: 10,4 s antes y 800 ms después. La prueba fue la misma" in page


def test_a_faster_monitor_is_credited_with_its_times_and_not_with_the_requests(show):
    earlier = {"monitor": "python ping.py"}
    page, _is_green = show(monitored(2), monitored(0.3), "detection_p50<1s", earlier=earlier, monitor="python beat.py")
    assert "Monitor: antes, python ping.py; después, python beat.py." in page
    assert "Antes, el monitor detectó 6 de 6 fallos" in page
    assert CREDITED in page
    assert "peticiones servidas fueron" not in page
    assert "Disponibilidad del servicio" not in page.partition("Todas las cifras")[0]


def test_faults_that_overlap_are_counted_as_unobserved_and_credit_no_gain(show, tmp_path):
    def observe_heartbeat(name, **changes):
        (tmp_path / name).mkdir()
        system = make_busy_heartbeat(**changes)
        return system, replace(monitored(1), observations=system.observe(tmp_path / name))

    system, overlapping = observe_heartbeat("overlapping", keys="timeout = '8s'")
    _system, told_apart = observe_heartbeat("told-apart", fails=0.1, lag=0.05, sets_lasts=True)

    page, _is_green = show(overlapping, told_apart, "misses==0", files=EDITED)

    counts = re.search(r"Antes, el monitor detectó (\d+) de (\d+) fallos \(sin observar: (\d+)\)", page)
    seen, total, unobserved = map(int, counts.groups())
    assert system.missed == 0
    assert seen + unobserved == total
    assert CREDITED not in page


@pytest.mark.parametrize(("old", "new", "is_credited"), [(3, 1, True), (1, 3, False)])
def test_only_a_shorter_declared_period_explains_a_faster_detection(show, old, new, is_credited):
    before, after = monitored(2, period=old * 10**6), monitored(0.3, period=new * 10**6)
    page, _is_green = show(before, after, "detection_p50<1s", earlier={"period": f"{old}s"}, period=f"{new}s")
    assert (CREDITED in page) is is_credited


@pytest.mark.parametrize(
    ("before", "after", "requirement", "later", "reason"),
    [
        (crashed(10), crashed(0), "masked>=90%", {"inject": "stpo.sh"}, "era «stop.sh», y ahora es «stpo.sh»"),
        (crashed(10), crashed(0), "masked>=90%", {"files": EDITED, "inject": "x"}, "también cambió la prueba"),
        (crashed(10), crashed(0), "masked>=90%", {}, "no consta ningún cambio en el sistema"),
        (crashed(10), crashed(0), "masked>=90%", {"files": EDITED, "is_unconfirmed": True}, "nada mostró"),
        (crashed(10), crashed(10, seconds=300), "service>=80%", {"files": EDITED}, "no duraron lo mismo"),
        (crashed(10), crashed(1, hold=1), "time_without_service<2s", {"files": EDITED}, "el mismo tiempo"),
        (crashed(1.2), crashed(0.9), "time_without_service<1s", {"files": EDITED}, "puede ser azar"),
        (monitored(2), monitored(0.3), "service>=50%", {"monitor": "python beat.py"}, "el mismo tiempo"),
        (monitored(2, poll=2 * 10**6), monitored(0.3), "detection_p50<1s", {"files": EDITED}, "puede ser azar"),
        (monitored(0.3, inject_time=0.5), monitored(0.3), "detection_p50<600ms", {"files": EDITED}, "puede ser azar"),
        (monitored(1.3, spread=0), monitored(1.1, spread=0), "service>=50%", {"files": EDITED}, "el mismo tiempo"),
        (crashed(10, seconds=12), crashed(10), "time_without_service<15s", {"files": EDITED}, "puede ser azar"),
    ],
    ids=[
        *("a typo", "a typo and an edit", "no change", "an unconfirmed fault", "a longer load", "an earlier undo"),
        *("a lucky restart", "an undo at the alarm", "a faster observer", "a faster inject"),
        *("a slightly earlier undo", "a load that sees the recovery"),
    ],
)
def test_a_placebo_gets_neither_credit_nor_a_green_page(show, before, after, *, requirement, later, reason):
    page, is_green = show(before, after, requirement, **later)
    assert reason in page
    assert CREDITED not in page
    assert not is_green or page.startswith("Antes: cumple")


def test_a_declared_change_of_the_test_is_green_but_never_credited(show):
    page, is_green = show(crashed(10), crashed(0), "masked>=90%", "--changed", "load", files=EDITED, inject="x")
    assert is_green
    assert "La prueba no fue la misma" in page
    assert CREDITED not in page


def test_an_edit_during_the_load_is_named_and_never_credited(show):
    page, is_green = show(crashed(10), crashed(0), "masked>=90%", edited=["app.py"])
    assert "Después: app.py cambió durante la carga" in page
    assert CREDITED not in page
    assert not is_green


def test_a_title_that_is_not_utf8_is_read_as_windows_1252(show):
    page, _is_green = show(crashed(10), crashed(0), "masked>=90%", "--title", "R\udce9plica")
    assert "Táctica: Réplica" in page


@pytest.mark.parametrize("form", ["text", "html", "json", "markdown"])
def test_no_format_shows_the_password_of_a_stored_command(tmp_path, form):
    commands = {"inject": "echo 'tr0mpeta-azul' | sudo -S stop", "monitor": "supervisorctl -p tr0mpeta-azul tail -f m"}
    before = write_side(tmp_path / "a", monitored(2), requirement="detection_p50<1s")
    after = write_side(tmp_path / "b", monitored(0.3), requirement="detection_p50<1s", **commands)
    output = compare(before, after, "--format", form).output
    assert "tr0mpeta" not in output + "".join(page.read_text(encoding="utf-8") for page in after.glob("*.html"))


def test_an_inconclusive_side_has_its_reason(show):
    page, _is_green = show(crashed(10), crashed(0), "masked>=99.9%", files=EDITED)
    assert "Después: masked>=99.9% no es concluyente: 500 de 500" in page


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("service>=99%", "Se sirve al menos el 99 % de las peticiones"),
        ("p90<200ms", "El 90 % de las peticiones se responde en menos de 200 ms"),
        ("detection_p95<5s", "El monitor avisa del 95 % de los fallos en menos de 5 s"),
        ("time_without_service<2s", "Los clientes están sin servicio menos de 2 s"),
        ("misses<5%", "Fallos que el monitor no detecta: como mucho 5 %"),
        ("false_alarms<=6/h", "Falsas alarmas: como mucho 6 por hora"),
        ("lost==0", "Peticiones aceptadas que se pierden: 0"),
    ],
)
def test_a_requirement_is_said_in_words(text, words):
    assert " ".join(spell_requirement(parse_requirement(text)).split()) == words
