"""The panel, used as a person would use it, in a real Chromium, with a script in the place of the suite."""

import time
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, Route, expect, sync_playwright

from comun.consumers import QueueConsumers, describe_problems
from comun.i18n.figures import percent, round_share
from comun.i18n.language import use_language
from experimento.faults.plan import FaultLoad
from experimento.faults.report.document import render_page
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import measure_result
from experimento.judgement.summary import summarize
from experimento.reports.formats import render
from experimento.runs.events import Event, EventKind
from experimento.stats.requirements import parse_requirement
from tests.support.browser import find_browser
from tests.support.made_outage import Service, simulate_load
from tests.support.made_run import make_run
from tests.support.panel_stub import PanelStub, make_check, make_current, make_fault_run, make_target
from tests.support.suite_faults import FAULTS
from tests.support.waiting import missing
from tests.support.words import spanish

AXE = Path(__file__).resolve().parents[1] / "vendor" / "axe.min.js"
RECEPTOR_ROW = '#targets [data-id="default"]'
RECEPTOR = f'{RECEPTOR_ROW} [data-fill="status"]'
WIDTHS = (375, 1440)
LOOKS = (("light", "es-CO"), ("dark", "en-US"))  # colours do not depend on words: each is seen with one language
OVERFLOWING = """[...document.querySelectorAll('.card')]
    .filter((card) => card.scrollHeight > card.clientHeight + 1).map((card) => card.textContent.trim().slice(0, 40))"""


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    chromium = find_browser()
    if chromium is None:
        missing("hace falta Chromium (apt-get install chromium)")
    expect.set_options(timeout=90_000)  # what succeeds never waits for it
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium)
        yield browser
        browser.close()


@pytest.fixture
def stub() -> Iterator[PanelStub]:
    stub = PanelStub()
    stub.start()
    yield stub
    stub.stop()


class Visit:
    """Pages opened by a test, and everything the browser complained about on them."""

    def __init__(self, browser: Browser) -> None:
        self._browser = browser
        self.complaints: list[str] = []

    def open(self, url: str, *, wait_for: str = "#checks tr", width: int = 1440, **context: Any) -> Page:
        options = {"viewport": {"width": width, "height": 900}, "locale": "es-CO", **context}
        page = self._browser.new_context(**options).new_page()
        page.on("console", self._note)
        page.on("pageerror", lambda error: self.complaints.append(f"{error}"))
        page.goto(url)
        page.wait_for_selector(wait_for)
        return page

    def _note(self, message: ConsoleMessage) -> None:
        # A refused check or a stopped server is part of some tests, and the browser reports each such request.
        if message.type in ("error", "warning") and "Failed to load resource" not in message.text:
            self.complaints.append(message.text)

    def close(self) -> None:
        for context in self._browser.contexts:
            context.close()


@pytest.fixture
def visit(browser: Browser) -> Iterator[Visit]:
    visit = Visit(browser)
    yield visit
    visit.close()
    assert visit.complaints == []  # no script error and no breach of the content security policy


def serious_faults(page: Page) -> list[str]:
    page.evaluate(AXE.read_text())  # through the debugger: the page's policy allows no foreign script
    found = page.evaluate("axe.run({runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'best-practice']})")
    return [
        f"{fault['id']}: {[node['html'] for node in fault['nodes']]}"
        for fault in found["violations"]
        if fault["impact"] in ("serious", "critical")
    ]


def fits(page: Page, selector: str) -> bool:
    """Return whether an element needs no horizontal scrolling."""
    return bool(page.locator(selector).evaluate("element => element.scrollWidth <= element.clientWidth"))


def disclose(page: Page) -> None:
    """Open every closed explanation that is visible."""
    while (closed := page.locator("details.more:not([open]) > summary:visible")).count():
        closed.last.click()


def test_the_first_screen_shows_the_state_the_verdict_and_the_time_windows(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)

    expect(page.locator(RECEPTOR)).to_have_text("Disponible :)")
    expect(page.locator(RECEPTOR_ROW)).to_contain_text("simula estar disponible el 90\u00a0% de las veces")
    expect(page.locator("#verdict")).to_have_text("Cumple")
    expect(page.locator("#verdict-note")).to_contain_text("en la última hora; se exige el 99\u00a0%")
    expect(page.locator("#windows tr")).to_have_count(4)
    expect(page.locator("#windows tr").nth(3)).to_contain_text("90 min sin vigilar")
    expect(page.locator("#station-callcenter")).to_contain_text("1 en marcha")
    expect(page.locator("#station-callcenter .median")).to_have_text(
        "mediana 1,4\u00a0ms p95 3,4\u00a0ms p99 13\u00a0ms"
    )
    expect(page.locator("#events li")).to_have_count(3)
    expect(page.locator("#logs li")).to_have_count(20)
    expect(page.locator("#logs")).to_be_hidden()  # folded away until somebody wants them
    page.get_by_text("Últimas líneas de logs.txt").click()
    expect(page.locator("#logs")).to_be_visible()
    expect(page).to_have_title("Disponible :) · Experimento de disponibilidad")


def idle(stub: PanelStub) -> None:
    stub.runs = []
    stub.change(checks=[], logs=[], events=[])
    stub.change_receptor(None, since=None)


def dead_worker(stub: PanelStub) -> None:
    stub.current = make_current()
    stations = [dict(each) for each in stub.state["stations"]]
    stations[2] |= {"state": "down", "workers": 0, "depth": 34, "oldest_ms": 41_000.0}
    stub.change(stations=stations, outbox={"size": 2_310, "oldest_ms": 41_230.0})


def hidden_ages(stub: PanelStub) -> None:
    stub.change(stations=[each | {"depth": 3, "oldest_ms": None} for each in stub.state["stations"]])


def dead_broker(stub: PanelStub) -> None:
    stub.change(broker={"ok": False})


@pytest.mark.parametrize(("width", "scheme", "locale"), [(375, "light", "es-CO"), (1440, "dark", "en-US")])
@pytest.mark.parametrize(
    ("situation", "said"),
    [
        (
            idle,
            (
                "Todo está en marcha y ningún mensaje espera más de 2\u00a0s.",
                "Everything is running and no message waits longer than 2\u00a0sec.",
            ),
        ),
        (
            dead_worker,
            (
                "Está detenido: Receptor de call center. Mensajes que esperan: 34 en «callcenter»",
                "Stopped: Call-center receptor. Messages waiting: 34 in “callcenter”",
            ),
        ),
        (
            hidden_ages,
            (
                "Todo está en marcha; el broker no dice cuánto esperan los mensajes.",
                "Everything is running; the broker does not report how long messages have waited.",
            ),
        ),
        (dead_broker, ("El broker no responde", "The broker is not responding")),
    ],
)
def test_in_every_failure_state_the_panel_fits_is_accessible_and_names_the_problem(
    stub: PanelStub,
    visit: Visit,
    *,
    situation: Callable[[PanelStub], None],
    said: tuple[str, str],
    width: int,
    scheme: Any,
    locale: str,
) -> None:
    situation(stub)
    page = visit.open(stub.url, wait_for=RECEPTOR_ROW, width=width, color_scheme=scheme, locale=locale)
    expect(page.locator("#flow-note")).to_contain_text(said[locale == "en-US"])
    assert page.evaluate("document.documentElement.scrollWidth") == width
    assert serious_faults(page) == []


@pytest.mark.parametrize(("scheme", "locale"), LOOKS)
@pytest.mark.parametrize("width", WIDTHS)
def test_the_panel_fits_the_screen_and_is_accessible(
    stub: PanelStub, visit: Visit, *, width: int, scheme: Any, locale: str
) -> None:
    page = visit.open(stub.url, width=width, color_scheme=scheme, locale=locale)
    disclose(page)

    assert page.evaluate("document.documentElement.scrollWidth") == width
    assert page.evaluate(OVERFLOWING) == []
    assert serious_faults(page) == []

    page.locator("#checks button").first.click()
    expect(page.locator("#trail")).to_be_visible()
    assert fits(page, "#trail")
    assert serious_faults(page) == []


@pytest.mark.parametrize(
    ("names", "parts"),
    [((), ("#last-run", "#targets", "#flow")), (("pagos", "pedidos"), ("#targets", "#incidents-card"))],
)
def test_what_matters_most_fits_the_first_screen(
    stub: PanelStub, visit: Visit, names: tuple[str, ...], parts: tuple[str, ...]
) -> None:
    stub.watch(*(make_target(name, time.time()) for name in names))
    page = visit.open(stub.url)
    for part in parts:
        expect(page.locator(part)).to_be_in_viewport(ratio=1)
    for explanation in ("#windows", "#budget", "#verdict-rule", "#pending", "#station-logs .does"):
        expect(page.locator(explanation)).to_be_hidden()
    disclose(page)
    for explanation in ("#windows", "#budget", "#verdict-rule", "#pending", "#station-logs .does"):
        expect(page.locator(explanation)).to_be_visible()


def test_the_headline_is_the_last_verdict_while_evidence_is_collected(stub: PanelStub, visit: Visit) -> None:
    stub.runs = [stub.runs[-1], *stub.runs[:-1]]  # the newest has no verdict yet
    stub.change(requirement={**stub.state["requirement"], "verdict": "inconclusive", "window": "24h"})
    page = visit.open(stub.url)
    expect(page.locator("#last-run")).to_have_text("Cumple")
    expect(page.locator("#last-run-figures")).to_contain_text("service>=99% → 100,00\u00a0%")
    expect(page.locator("#verdict")).to_have_text("Reuniendo evidencia")
    expect(page.get_by_text("Una ejecución juzga solo su carga")).to_be_visible()
    expect(page.locator(".banner:visible")).to_have_count(0)


def test_a_missing_worker_and_a_verdict_on_acceptance_alone_are_shown(stub: PanelStub, visit: Visit) -> None:
    stub.runs = [run | {"acceptance_only": True} for run in stub.runs]
    stub.change(problems=describe_problems([QueueConsumers("platform", workers=0)]))
    page = visit.open(stub.url)
    expect(page.locator("#last-run")).to_have_text("Cumple (solo la aceptación)")
    expect(page.locator("#problems code:visible")).to_contain_text("celery -A plataforma_de_mensajes.app.celery")
    stub.change(problems=[])
    expect(page.locator("#problems")).to_be_hidden()


def test_pending_checks_are_counted_separately_with_the_age_of_the_oldest(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    expect(page.locator("#pending")).to_contain_text("Ninguna consulta en curso")
    stub.change(outbox={"size": 12, "oldest_ms": 9_000.0})
    expect(page.locator("#pending")).to_contain_text("12 consultas en curso, la más antigua desde las")
    expect(page.locator("#pending")).to_contain_text(
        "(hace 9\u00a0s); ninguna cuenta hasta que termina o pasan 30\u00a0s"
    )


def test_the_chart_says_why_something_was_refused(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    expect(page.locator("#legend")).to_contain_text("Rechazada 63")
    expect(page.locator("#why-refused")).to_have_text(
        "Rechazadas con 503: 56 porque el broker no respondió a tiempo · "
        "7 por otra causa, como un reloj absurdo en esta máquina."
    )
    page.get_by_role("button", name="24 h").click()
    expect(page.locator("#why-refused")).to_contain_text("135 porque ya había demasiadas consultas en curso.")


def test_the_chart_shows_longer_spans_with_their_events_and_percentiles(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    for span, title in (
        ("1 h", "Respuestas cada 10\u00a0s en la última hora"),
        ("24 h", "Respuestas cada 5\u00a0min en las últimas 24 horas"),
        ("7 días", "Respuestas cada 60\u00a0min en los últimos 7 días"),
        ("30 días", "Respuestas cada 3\u00a0h en los últimos 30 días"),
    ):
        page.get_by_role("button", name=span, exact=True).click()
        expect(page.locator("#timeline-title")).to_have_text(title)
        expect(page.get_by_role("button", name=span, exact=True)).to_have_attribute("aria-pressed", "true")
        expect(page.locator("#latency")).to_have_text(
            "Una respuesta tarda: mediana 7,1\u00a0ms · p95 16\u00a0ms · p99 212\u00a0ms"
        )
    expect(page.locator("#events li")).to_have_count(6)  # the state has three
    expect(page.locator("#timeline-note")).not_to_have_text("0 en total")
    assert serious_faults(page) == []
    page.get_by_role("button", name="5 min").click()
    expect(page.locator("#timeline-title")).to_have_text("Respuestas por segundo en los últimos 5 minutos")
    expect(page.locator("#events li")).to_have_count(3)


def test_the_error_budget_shows_the_remaining_failures_and_when_they_run_out(stub: PanelStub, visit: Visit) -> None:
    month = stub.budget["windows"][1]
    stub.budget["windows"][1] = {**month, "spent": 700_000, "outlook": "spent"}
    page = visit.open(stub.url)
    expect(page.locator("#budget-note")).to_contain_text("permite que falle el 1\u00a0% de las consultas")
    expect(page.locator("#budget tr")).to_have_count(2)
    week, overspent = page.locator("#budget tr").all()
    expect(week).to_contain_text("7\u202f489")
    expect(week).to_contain_text("de 28\u202f891; hubo 21\u202f402")
    expect(week).to_contain_text("Se agotan entre el")
    expect(overspent.locator("strong")).to_have_text("0")
    expect(overspent).to_contain_text("Ya se han agotado")


@pytest.mark.parametrize(("scheme", "locale"), LOOKS)
def test_no_figure_of_the_budget_runs_into_the_next_column(
    stub: PanelStub, visit: Visit, scheme: Any, locale: str
) -> None:
    page = visit.open(stub.url, width=375, color_scheme=scheme, locale=locale)
    disclose(page)
    expect(page.locator("#budget tr").first).to_be_visible()
    wide = "[...document.querySelectorAll('.budget th, .budget td')].filter((e) => e.scrollWidth > e.clientWidth + 1)"
    assert page.evaluate(f"{wide}.map((e) => e.textContent)") == []


def test_the_runs_are_listed_with_their_verdicts_and_a_report_each(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    rows = page.locator("#runs tr")
    for place, verdict in enumerate(
        ["Cumple", "No concluyente interrumpida", "No cumple", "Pérdidas, duplicados o descuadre", "Sin juzgar"]
    ):
        expect(rows.nth(place).locator("td").nth(1)).to_have_text(verdict)
    expect(rows.first.get_by_role("link")).to_have_attribute("href", f"runs/{stub.runs[0]['name']}/report.html?lang=es")
    expect(rows.nth(4).get_by_role("link")).to_have_count(0)


def test_the_run_list_leads_with_the_figure_that_decided_the_verdict(stub: PanelStub, visit: Visit) -> None:
    stub.runs = [make_fault_run(time.time()), stub.runs[2]]
    page = visit.open(stub.url, wait_for="#runs tr")
    faults, load = page.locator("#runs tr").all()
    expect(load.locator(".judged li").first).to_have_text("p99<500ms → 636\u00a0ms (No cumple)")
    expect(faults.locator(".judged")).to_contain_text("detection_p95<5s → 7,2\u00a0s")
    expect(faults).to_contain_text("fallo inyectado: replica-kill")
    expect(faults.get_by_role("link")).to_have_attribute("href", "runs/20261126-120000-fallos/faults.html?lang=es")
    expect(faults.get_by_role("checkbox")).to_have_count(0)
    expect(page.locator("#last-run")).to_have_text("No cumple")


def test_of_many_runs_the_newest_are_shown_until_all_are_asked_for(stub: PanelStub, visit: Visit) -> None:
    stub.runs = [{**stub.runs[0], "name": f"20261126-1200{n:02d}-x"} for n in range(30, 0, -1)]
    page = visit.open(stub.url)
    expect(page.locator("#runs tr:visible")).to_have_count(8)
    page.get_by_role("button", name="Mostrar las 30").click()
    expect(page.locator("#runs tr:visible")).to_have_count(30)


def test_two_marked_runs_are_compared_and_a_third_takes_the_place_of_the_first(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url, width=375)
    compare = page.get_by_role("button", name="Comparar las dos marcadas")
    boxes = page.locator("#runs input")
    boxes.nth(0).check()
    expect(compare).to_be_disabled()
    boxes.nth(1).check()
    boxes.nth(2).check()
    expect(boxes.nth(0)).not_to_be_checked()
    compare.click()
    expect(page.locator("#comparison-warnings")).to_contain_text(f"{stub.runs[2]['name']}, {stub.runs[1]['name']}")
    page.get_by_role("button", name="Comparar de todos modos").click()
    expect(page.locator("#comparison-result")).to_have_text(
        "El veredicto es «No cumple» en A, y «No concluyente» en B. B es más lento: p95."
    )
    expect(page.locator("#comparison-a")).to_contain_text("pico")
    expect(page.locator("#comparison-main tr")).to_have_count(4)  # with the p95, which changed
    expect(page.locator("#comparison-main tr").nth(2).locator("td")).to_have_text(["212\u00a0ms", "∞"])
    widths = page.locator("#comparison-bars i").evaluate_all("bars => bars.map((bar) => bar.offsetWidth)")
    assert widths[3] / widths[4] == pytest.approx(92 / 212, abs=0.02)  # B's p95 and A's p99
    page.get_by_text("Todas las cifras").click()
    expect(page.locator("#comparison-all tr").first).to_contain_text("B − A: -0,40\u00a0pp a 0,40\u00a0pp")
    assert fits(page, "#comparison")
    expect(page.get_by_role("button", name="Comparar de todos modos")).to_be_hidden()
    assert serious_faults(page) == []


def test_a_run_is_started_followed_and_stopped_from_the_page(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    page.get_by_label("Hilos").fill("50")
    page.get_by_label("Nombre").fill("desde-el-panel")
    page.get_by_role("button", name="Iniciar ejecución").click()
    expect(page.locator("#current-text")).to_contain_text("«desde-el-panel», 50 × 10")
    expect(page.locator("#current-text")).to_contain_text("Pone carga: 166 de 500 peticiones")
    assert stub.orders == [{"threads": 50, "requests": 10, "name": "desde-el-panel"}]
    expect(page.get_by_role("button", name="Iniciar ejecución")).to_be_disabled()
    assert serious_faults(page) == []

    page.get_by_role("button", name="Detener").click()
    expect(page.locator("#current-text")).to_contain_text("deteniéndose")
    assert stub.stopped == ["5f0c"]
    stub.current = {**make_current(name="desde-el-panel"), "stage": "ended", "judged": True}
    expect(page.locator("#current-text")).to_have_text("«desde-el-panel» terminó: ya está en la lista")
    expect(page.get_by_role("button", name="Detener")).to_be_hidden()
    expect(page.get_by_role("button", name="Iniciar ejecución")).to_be_enabled()
    stub.current = {**stub.current, "stopping": True, "judged": False, "said": None}
    expect(page.locator("#current-text")).to_have_text("«desde-el-panel» se detuvo antes de empezar", timeout=20_000)


def let_another_tab_start_first(page: Page, stub: PanelStub) -> None:
    """Start a run just before the page's own request arrives. Any earlier, a poll could disable the button."""

    def intercept(route: Route) -> None:
        if route.request.method == "POST":
            stub.current = make_current()
        route.continue_()

    page.route("**/api/runs", intercept)


def test_why_a_run_cannot_be_started_is_one_sentence(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    expect(page.locator("#runs tr")).to_have_count(5)
    let_another_tab_start_first(page, stub)
    page.get_by_role("button", name="Iniciar ejecución").click()
    expect(page.locator("#run-refusal")).to_have_text("Ya hay una ejecución en marcha; se hace una a la vez.")
    stub.current, stub.refusal = None, "Sin MONITOR_TOKEN solo se inician ejecuciones desde esta misma máquina."
    expect(page.locator("#start-why")).to_have_text(stub.refusal)
    expect(page.get_by_role("button", name="Iniciar ejecución")).to_be_disabled()


def test_a_check_sent_from_the_button_shows_each_hop_and_its_answer(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    stub.waits = 2  # in flight at first

    page.get_by_role("button", name="Consultar estado").click()

    expect(page.locator("#answer")).to_contain_text("Consulta en curso")
    expect(page.locator("#token")).to_be_visible()
    for station in ("platform_request", "callcenter", "platform_callback", "monitor"):
        expect(page.locator(f"#station-{station} .arrived")).to_contain_text("ms")
    expect(page.locator("#answer")).to_contain_text("Disponible :) en")
    expect(page.locator("#token")).to_be_hidden()
    sent = stub.state["checks"][0]["id"]
    expect(page.locator("#checks tr").first).to_have_attribute("data-id", sent)

    page.get_by_role("button", name="Ver recorrido").click()
    expect(page.locator("#trail-id")).to_have_text(sent)


def test_with_reduced_motion_the_answer_appears_without_animation(stub: PanelStub, visit: Visit) -> None:
    stub.answer = "unavailable"
    page = visit.open(stub.url, reduced_motion="reduce")

    page.get_by_role("button", name="Consultar estado").click()

    expect(page.locator("#answer")).to_contain_text("No disponible :( en")
    assert page.evaluate("document.getAnimations().length") == 0


def test_a_refused_check_says_why(stub: PanelStub, visit: Visit) -> None:
    stub.answer = "refused"
    page = visit.open(stub.url)

    page.get_by_role("button", name="Consultar estado").click()

    expect(page.locator("#answer")).to_have_text("Rechazada: el broker no responde: TimeoutError")


def test_the_trail_of_a_check_opens_and_closes_with_the_keyboard(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    row = page.locator("#checks tr").nth(2)

    row.locator("button").focus()
    page.keyboard.press("Enter")

    expect(page.locator("#trail-id")).to_have_text(stub.state["checks"][2]["id"])
    expect(page.locator("#trail-hops tr")).to_have_count(5)
    expect(page.locator("#trail-picture circle")).to_have_count(5)
    expect(page.locator("#trail-lines li")).to_have_text(stub.state["checks"][2]["lines"])
    page.keyboard.press("Escape")
    expect(page.locator("#trail")).to_be_hidden()
    expect(row.locator("button")).to_be_focused()


def test_the_check_list_is_not_updated_while_it_has_the_focus(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    page.locator("#checks button").first.focus()
    first = page.locator("#checks tr").first.get_attribute("data-id")

    stub.change(checks=stub.state["checks"][5:], resent=77)

    expect(page.locator("#facts")).to_contain_text("77")  # the new state has been drawn
    assert page.locator("#checks tr").first.get_attribute("data-id") == first
    page.locator("#ask").focus()
    expect(page.locator("#checks tr").first).to_have_attribute("data-id", stub.state["checks"][0]["id"])


def test_an_old_answer_is_shown_with_its_age(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    now = time.time()
    stub.change_receptor("unanswered", since=now - 41, answered=now - 41)
    expect(page.locator(RECEPTOR)).to_have_text("Sin respuesta")
    expect(page.locator(RECEPTOR_ROW)).to_contain_text(time.strftime("%H:%M:%S (hace ", time.localtime(now - 41)))
    stub.change_receptor("available", since=now - 900, answered=now - 600)
    expect(page.locator(RECEPTOR)).to_have_text("Disponible :)")
    expect(page.locator(RECEPTOR_ROW)).to_contain_text("última respuesta hace 10\u00a0min: nadie ha preguntado")


def test_a_negative_duration_from_clock_skew_does_not_break_the_check_list(stub: PanelStub, visit: Visit) -> None:
    first, *others = stub.state["checks"]
    hops = [first["hops"][0], *(at - 10 for at in first["hops"][1:])]
    stub.change(checks=[{**first, "hops": hops, "total_ms": -9_990.0}, *others])
    page = visit.open(stub.url)
    expect(page.locator("#checks tr")).to_have_count(len(others) + 1)
    page.locator("#checks button").first.click()
    expect(page.locator("#trail-hops tr")).to_have_count(5)


def test_a_late_answer_is_shown_as_late(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    late = {**make_check(time.time(), stub.rng), "late": True, "total_ms": 41_000.0}
    stub.change(checks=[late, *stub.state["checks"][:5]])
    expect(page.locator("#checks tr").first).to_contain_text("Disponible :) con retraso")


def test_a_passed_run_does_not_hide_an_unavailable_target_or_an_unmet_requirement(
    stub: PanelStub, visit: Visit
) -> None:
    page = visit.open(stub.url)

    stub.change_receptor("unavailable", since=time.time(), answered=time.time(), setting=0.0)
    stub.change(requirement={**stub.state["requirement"], "verdict": "not_met"})

    expect(page.locator(RECEPTOR)).to_have_text("No disponible :(")
    expect(page.locator("#verdict")).to_have_text("No cumple")
    expect(page.locator("#last-run")).to_have_text("Cumple")
    expect(page.locator(".banner:visible")).to_have_text(
        [
            "Receptor de call center no está disponible ahora",
            "El Monitor no cumple el requisito del 99\u00a0% en la última hora.",
        ]
    )


def test_a_role_with_an_error_is_not_shown_as_running(stub: PanelStub, visit: Visit) -> None:
    stations = [{**station, "has_error": station["id"] == "callcenter"} for station in stub.state["stations"]]
    stub.change(stations=stations, problems=["El receptor de call center falla en tasks.py:43: NameError: <b>"])
    page = visit.open(stub.url)
    expect(page.locator("#problems code")).to_have_text("NameError: <b>")
    expect(page.locator("#station-callcenter .alive")).to_have_text("Falla")
    expect(page.locator("#flow-note")).to_contain_text("Hay un error en: Receptor de call center.")


def test_each_service_is_shown_with_its_state(stub: PanelStub, visit: Visit) -> None:
    stub.change(services=[{"name": "auditor", "state": "ready"}, {"name": "standby", "state": "paused"}])
    page = visit.open(stub.url)
    expect(page.locator("#services h3")).to_have_text(["auditor", "standby"])
    expect(page.locator("#services .alive")).to_have_text(["En marcha", "En pausa"])
    expect(page.locator("#flow-note")).to_contain_text("Está detenido: standby.")
    stub.change(services=[])
    expect(page.get_by_text("Sus servicios", exact=True)).to_be_hidden()


def test_a_broker_outage_is_shown_until_the_broker_recovers(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    expect(page.locator("#broker-away")).to_be_hidden()

    stub.change(broker={"ok": False})
    expect(page.locator("#broker-away")).to_be_visible()
    expect(page.locator("#station-api .alive")).to_have_text("2 en marcha")
    expect(page.locator("#station-monitor .alive")).to_have_text("Sin noticias")
    expect(page.locator("#station-monitor")).to_contain_text("— en cola")
    expect(page.locator("#broker-age")).to_have_text("Todavía no hay datos.")
    assert serious_faults(page) == []
    stub.change(broker={"ok": False, "seen": time.time() - 7_200})
    expect(page.locator("#broker-age")).to_have_text("Datos de hace 2\u00a0h.")
    expect(page.locator("#broker-away")).to_contain_text("están a salvo")

    stub.change(broker={"ok": True})
    expect(page.locator("#broker-away")).to_be_hidden()


def test_stale_figures_are_marked_until_the_monitor_is_back(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)

    stub.stop()
    expect(page.locator("#stale")).to_be_visible()
    expect(page.locator("#stale")).to_contain_text("Sin conexión con el monitor. Datos de hace")
    expect(page.locator("#link")).to_have_text("Sin conexión")
    expect(page).to_have_title("Sin noticias · Experimento de disponibilidad")
    page.get_by_role("button", name="7 días").click()
    expect(page.locator("#latency")).to_contain_text("se vuelve a intentar")
    expect(page.locator("#timeline-note")).to_have_text("")  # nobody knows that it is 0
    page.get_by_role("button", name="Iniciar ejecución").click()
    expect(page.locator("#run-refusal")).to_have_text("El monitor no responde.")
    assert serious_faults(page) == []

    stub.start()
    expect(page.locator("#stale")).to_be_hidden()
    expect(page.locator("#link")).to_have_text("En directo")
    expect(page).to_have_title("Disponible :) · Experimento de disponibilidad")
    expect(page.locator("#timeline-note")).to_contain_text("en total", timeout=20_000)
    expect(page.locator("#run-refusal")).to_be_hidden(timeout=20_000)


def test_the_panel_renders_before_there_is_any_data(stub: PanelStub, visit: Visit) -> None:
    nothing = {"good": 0, "total": 0, "ratio": None, "low": None, "high": None}
    stub.runs = []
    stub.change_receptor(None, since=None, answered=None, setting=None)
    stub.change(
        requirement={**stub.state["requirement"], "verdict": "inconclusive", "total": 0},
        windows=[{**each, "service": nothing, "reported": nothing} for each in stub.state["windows"]],
        stations=[{**each, "state": "down", "workers": 0, "median_ms": None} for each in stub.state["stations"]],
        events=[],
        checks=[],
        logs=[],
    )
    page = visit.open(stub.url, wait_for=RECEPTOR_ROW)

    expect(page.locator(RECEPTOR)).to_have_text("Sin datos todavía")
    expect(page.locator("#last-run")).to_have_text("Todavía ninguna")
    expect(page.locator("#no-incidents")).to_be_visible()
    expect(page.locator("#verdict-note")).to_contain_text("aún no hay consultas")
    expect(page.locator("#station-monitor")).to_contain_text("Detenido")
    assert serious_faults(page) == []


def test_an_unchanged_state_is_not_sent_again(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)

    with page.expect_response(lambda response: response.url.endswith("/api/state") and response.status == 304):
        pass

    expect(page.locator("#link")).to_have_text("En directo")


def test_a_hidden_tab_does_not_poll(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    page.clock.install()
    page.reload()  # starts anew under the clock that the test turns
    page.wait_for_selector("#checks tr")
    page.evaluate("Object.defineProperty(document, 'hidden', {value: true, configurable: true})")
    before = stub.polls

    page.clock.run_for(60_000)

    assert stub.polls == before
    page.evaluate("delete document.hidden; document.dispatchEvent(new Event('visibilitychange'))")
    with page.expect_response("**/api/state"):
        page.clock.run_for(1_500)
    expect(page.locator("#stale")).to_be_hidden()


# All that somebody may see or hear of a page, but what says itself that it is in another language.
TEXTS = """() => {
    const ours = [...document.querySelectorAll('body, body *')].filter((e) => !e.closest('script, [lang]:not(html)'));
    const own = (e) => [...e.childNodes].filter((node) => node.nodeType === Node.TEXT_NODE).map((node) => node.data);
    const told = (e) => ['title', 'aria-label', 'data-empty'].map((name) => e.getAttribute(name) ?? '');
    return [document.title, ...ours.flatMap((e) => [...own(e), ...told(e)])].map((text) => text.trim()).filter(Boolean);
}"""


def nothing_yet(stub: PanelStub) -> None:
    idle(stub)
    nothing = {"good": 0, "total": 0, "ratio": None, "low": None, "high": None}
    stub.change(windows=[{**each, "service": nothing, "reported": nothing} for each in stub.state["windows"]])


def everything_wrong(stub: PanelStub) -> None:
    stations = [{**each, "state": "down", "workers": 0} for each in stub.state["stations"]]
    stub.change(
        stations=stations,
        outbox={"size": 1, "oldest_ms": None},
        failing=[{"process": "monitor", "loop": "resender", "error": "ResponseError"}],
        refused=[{"code": "OOM", "commands": 1}],
        unreadable=[{"key": "suite:events", "entries": 1}],
        receptor={**stub.state["receptor"], "status": "unanswered", "answered": time.time() - 900},
        checks=[{**each, "late": True} for each in stub.state["checks"]],
    )
    stub.current = {**make_current(), "stopping": True, "stage": "settling"}


def test_the_english_page_has_no_spanish_in_any_state(stub: PanelStub, visit: Visit) -> None:
    stub.runs = [{**each, "name": "20261126-120000-x"} for each in stub.runs]
    page = visit.open(stub.url, locale="en-GB")
    expect(page.locator(RECEPTOR)).to_have_text("Available :)")
    expect(page.locator("#windows tr").nth(3)).to_contain_text("412,733")
    expect(page.locator("#events li").nth(1)).to_contain_text("The broker did not respond for 8\u202fs")
    expect(page.locator("#events li").first).to_contain_text("The message platform restarted (signal SIGKILL)")
    assert spanish(page.evaluate(TEXTS)) == []
    page.locator("#checks button").first.click()
    assert spanish(page.evaluate(TEXTS)) == []
    page.keyboard.press("Escape")
    page.get_by_role("button", name="7 days").click()
    expect(page.locator("#timeline-title")).to_have_text("Answers every 60\u00a0min over the last 7 days")
    stub.answer = "refused"
    page.get_by_role("button", name="Check status").click()
    expect(page.locator("#answer")).to_have_text("Refused: the broker could not store it in time")
    let_another_tab_start_first(page, stub)
    page.get_by_role("button", name="Start run").click()
    expect(page.locator("#run-refusal")).to_have_text("A run is already in progress; only one can run at a time.")
    for situation, shown in (
        (nothing_yet, "No data yet"),
        (dead_worker, "41\u00a0sec"),
        (everything_wrong, "Keeps failing"),
        (dead_broker, "The broker is not responding"),
    ):
        situation(stub)
        expect(page.locator("main")).to_contain_text(shown)
        assert spanish(page.evaluate(TEXTS)) == []
    expect(page.locator("#current-text")).to_contain_text("reconciling, stopping: 333 of 1,000 requests")
    stub.current = {**make_current(), "stage": "ended"}
    expect(page.locator("#current-text")).to_have_text("“panel” ended: no report and no output")
    stub.stop()
    expect(page.locator("#stale")).to_contain_text("No connection to the monitor. Data from")
    assert spanish(page.evaluate(TEXTS)) == []


def test_the_other_language_is_a_click_away_and_stays(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url)
    page.get_by_role("link", name="English").click()
    expect(page.locator(RECEPTOR)).to_have_text("Available :)")
    page.reload()
    expect(page.locator("#station-logs .does")).to_have_text("Records every hop and every answer")
    expect(page.locator("html")).to_have_attribute("lang", "en")
    page.get_by_role("link", name="Español").click()
    expect(page.locator(RECEPTOR)).to_have_text("Disponible :)")
    expect(page.locator("#windows tr").nth(3)).to_contain_text("412\u202f733")


def reds(page: Page, canvas: str) -> int:
    """Count a canvas's pixels of the colour in which the report marks what failed."""
    count = """canvas => {
      const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
      let found = 0;
      for (let at = 0; at < data.length; at += 4) found += data[at] > 150 && data[at + 1] < 60 && data[at + 3] > 150;
      return found;
    }"""
    found: int = page.locator(canvas).evaluate(count)
    return found


def test_a_report_draws_its_charts_under_its_own_policy(visit: Visit, tmp_path: Path) -> None:
    run = make_run(500, fails=lambda number: number % 50 == 0)
    run = replace(run, events=[Event(EventKind.ENDED, "callcenter", run.records[200].intended, -9)])
    (tmp_path / "report.html").write_text(render(summarize(run, [parse_requirement("service>=99%")]), "html"), "utf-8")
    page = visit.open((tmp_path / "report.html").as_uri(), wait_for="canvas")
    expect(page.locator("canvas")).to_have_count(3)
    assert reds(page, "#latency canvas") > 100  # the mark of the worker's end, from top to bottom
    widths = page.locator(".trail .bar").first.evaluate("bar => [...bar.children].map(hop => hop.offsetWidth)")
    assert len(set(widths)) > 1  # each hop has its own share of the time
    bar = page.locator(".interval").first.bounding_box()
    assert bar
    assert bar["width"] > 0
    assert visit.complaints == []
    page.evaluate("document.body.insertAdjacentHTML('beforeend', '<b id=probe style=\"color: red\">')")
    assert page.locator("#probe").evaluate("element => getComputedStyle(element).color") != "rgb(255, 0, 0)"
    visit.complaints.clear()  # the browser says that it refused it


def test_a_report_draws_latencies_that_no_line_joins(visit: Visit, tmp_path: Path) -> None:
    run = simulate_load(Service(), rate=2, seconds=6)  # before the fault, so that the chart has no other colour
    summary = summarize(replace(run, events=[], injections=[]), [parse_requirement("service>=50%")])
    (tmp_path / "report.html").write_text(render(summary, "html"), "utf-8")
    page = visit.open((tmp_path / "report.html").as_uri(), wait_for="#latency canvas")
    count_orange = """canvas => canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height).data
      .filter((red, index, data) => index % 4 === 0 && red > data[index + 2] + 80).length"""
    assert page.locator("#latency canvas").evaluate(count_orange) > 5 * len(run.records)


@pytest.mark.parametrize("locale", ["es-CO", "en-US"])
def test_the_request_path_diagram_does_not_overflow_at_any_width(locale: str, stub: PanelStub, visit: Visit) -> None:
    stub.change(
        stations=[{**each, "depth": each["queue"] and 12_345, "oldest_ms": 90_000} for each in stub.state["stations"]]
    )
    page = visit.open(stub.url, locale=locale)
    for width in (375, 1181, 1200, 1280, 1366, 1440, 1920):
        page.set_viewport_size({"width": width, "height": 900})
        assert fits(page, "#flow"), width
        assert fits(page, "#station-logs .node"), width


def test_the_verdict_of_a_fault_is_in_view_at_every_width(visit: Visit, tmp_path: Path) -> None:
    run = make_run(2_000, fails=lambda number: 700 <= number < 900 or number % 97 == 0)
    fault, (injected, undone) = FAULTS["platform-kill"], (run.records[number].intended for number in (700, 900))
    played = FaultRun(fault, run, measure_result(fault, run, injected, undone, unknown=0, steady=True))
    failed = FaultRun(FAULTS["broker-kill"], failed=("/srv/" + "application/" * 12,))
    (tmp_path / "faults.html").write_text(render_page([played, failed], FaultLoad(), "faults run"), "utf-8")
    page = visit.open((tmp_path / "faults.html").as_uri(), wait_for="table")
    for width in (375, 700, 768, 1024, 1181, 1280, 1440):
        page.set_viewport_size({"width": width, "height": 900})
        assert fits(page, "html"), width
        assert fits(page, ".verdict"), width
        expect(page.get_by_role("heading", level=1)).to_be_in_viewport()


@pytest.mark.parametrize(
    ("good", "total"), [(916, 1_500), (97, 800), (99, 800), (24_749, 25_000), (99_999, 100_000), (2, 3)]
)
def test_the_served_share_is_rounded_as_in_the_report(stub: PanelStub, visit: Visit, good: int, total: int) -> None:
    requirement = {"text": "service>=99%", "kind": "share", "verdict": "met", "service_target": 0.99}
    stub.runs = [{**stub.runs[0], "requirements": [{**requirement, "observed": good / total}]}]
    page = visit.open(stub.url, locale="en-GB")
    with use_language("en"):
        expect(page.locator("#last-run-figures b")).to_have_text(percent(round_share(good, total)))


def test_every_requirement_of_a_run_can_be_read(stub: PanelStub, visit: Visit) -> None:
    requirements = [{"text": f"p{n}<1s", "kind": "time", "verdict": "met", "observed": 1} for n in range(90, 97)]
    stub.runs = [{**stub.runs[0], "requirements": requirements}]
    page = visit.open(stub.url)
    page.locator("#runs").get_by_text("y 4 más").click()
    expect(page.locator("#runs .judged code:visible")).to_have_text([item["text"] for item in requirements])


def test_back_closes_one_dialog_at_a_time_and_close_leaves_no_step_behind(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(stub.url, width=375)
    page.locator(f"{RECEPTOR_ROW} button").click()
    page.locator("#target").get_by_text("Últimas consultas").click()
    page.locator("#target-checks button").first.click()
    page.go_back()
    expect(page.locator("#trail")).to_be_hidden()
    expect(page.locator("#target")).to_be_visible()
    page.locator("#target").get_by_role("button", name="Cerrar").click()
    expect(page).to_have_url(stub.url)
    page.go_back()
    expect(page).to_have_url("about:blank")


def test_a_slow_check_is_not_said_to_be_in_slow_motion(stub: PanelStub, visit: Visit) -> None:
    hops = {"requested": "2026-01-01T00:00:00.000000Z", "relayed": "2026-01-01T00:00:10.000000Z"}
    page = visit.open(stub.url)
    page.route("**/status?*", lambda route: route.fulfill(json={"id": "x", "status": "unanswered", "hops": hops}))
    page.get_by_role("button", name="Consultar estado").click()
    expect(page.locator("#answer")).to_have_text("Su recorrido")


def test_checks_of_other_targets_do_not_count_as_asking_the_call_center(stub: PanelStub, visit: Visit) -> None:
    stub.change(outbox={"size": 3, "oldest_ms": 10.0})
    stub.change_receptor("available", answered=time.time() - 600, is_asked=False)
    page = visit.open(stub.url)
    expect(page.locator(RECEPTOR_ROW)).to_contain_text("nadie ha preguntado")
    stub.change_receptor("available", is_asked=True)
    expect(page.locator(RECEPTOR_ROW)).not_to_contain_text("nadie ha preguntado")
