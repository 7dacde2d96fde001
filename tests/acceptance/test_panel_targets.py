"""Targets, causes and incidents on the panel, in a real Chromium, with a stub in place of the suite."""

import re
import time
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from comun.causes import Cause, Code, Obstacle
from tests.acceptance.test_panel import TEXTS, Visit, browser, fits, serious_faults, stub, visit
from tests.support.panel_stub import PanelStub, make_down, make_incident, make_target
from tests.support.words import spanish

__all__ = ("browser", "stub", "visit")  # fixtures
NAMES = '#targets [data-fill="name"]'
HAS_BAND = """() => {
    const canvas = document.querySelector('#chart canvas');
    const { data } = canvas.getContext('2d').getImageData(0, 9, canvas.width, 1);  // the row above the bars
    return data.filter((red, at) => at % 4 === 0 && red > 150 && data[at + 1] < 60).length > 40;
}"""


def watch_three(stub: PanelStub) -> None:
    now = time.time()
    heartbeat = make_target("backup", now, period=60, address="/heartbeat/backup")
    stub.incidents = [make_incident("payments", now - 200, 20)]
    stub.watch(make_target("orders", now), make_down("payments", now), heartbeat)


def row(page: Page, name: str) -> Any:
    return page.locator(f'#targets [data-id="{name}"]')


def test_an_unavailable_target_comes_first_with_its_cause_and_incidents(stub: PanelStub, visit: Visit) -> None:
    watch_three(stub)
    stub.change(events=[])
    page = visit.open(stub.url, timezone_id="UTC")

    expect(page.locator(NAMES)).to_have_text(["payments", "orders", "backup", "Receptor de call center"])
    expect(row(page, "payments")).to_contain_text("No disponible :( código de estado inesperado (HTTP 500)")
    expect(row(page, "payments").locator('.strip [data-status="unavailable"]')).to_have_count(12)
    expect(row(page, "backup")).to_contain_text("debe llamar cada 60\u00a0s")
    expect(page).to_have_title("1 no disponible · Experimento de disponibilidad")
    expect(page.locator("#incidents tr").first).to_contain_text("Sigue abierto")
    times = [stub.incidents[0][name] for name in ("first_failure", "detected", "recovered")]
    shown = [time.strftime("%H:%M:%S", time.gmtime(at)) for at in times]
    expect(page.locator("#incidents tr").last.locator("time")).to_contain_text(shown)
    expect(page.locator("#chart-target")).to_have_value("payments")
    expect(page.locator("#reliability")).to_contain_text("(MTTR)20\u00a0s")
    page.wait_for_function(HAS_BAND)
    page.locator("#chart-target").select_option("orders")
    expect(page.locator("#incident-legend")).to_be_hidden()
    assert not page.evaluate(HAS_BAND)


def test_a_streak_that_ended_unseen_has_no_time_of_detection_and_is_no_fault(stub: PanelStub, visit: Visit) -> None:
    now = time.time()
    stub.incidents = [make_incident("orders", now - 200, 0.05, Cause(Code.SIMULATED))]
    stub.watch(make_target("orders", now))
    incident = visit.open(stub.url).locator("#incidents tr").first
    expect(incident.locator('[data-fill="detected"]')).to_have_text("No a tiempo")
    expect(incident.locator('[data-fill="cause"]')).to_have_text("racha de «No disponible» del receptor simulado")


def test_failing_stale_and_new_targets_are_not_shown_as_healthy(stub: PanelStub, visit: Visit) -> None:
    now = time.time()
    failing = make_target("failing", now, failing=2, cause=Cause(Code.REFUSED), recent="1100")
    new = make_target("new", now, state="unknown", since=None, checked=None, recent="", availability=None)
    stub.watch(failing, make_target("stale", now, stale=True), new)
    page = visit.open(stub.url)
    expect(row(page, "failing")).to_contain_text(
        "pero la última consulta falló: conexión rechazada fallos seguidos: 2; con 3 se abre un incidente"
    )
    expect(row(page, "stale")).to_contain_text("Sin datos recientes")
    expect(page.locator(".banner:visible")).to_have_text(["No llegan las respuestas de 1 destino"])
    expect(row(page, "new")).to_contain_text("Sin datos todavía esperando la primera respuesta")


def watch_nine(stub: PanelStub, **changes: Any) -> None:
    """Watch seven unavailable targets and two available ones."""
    now = time.time()
    rows = [(make_down if n < 7 else make_target)(f"t{n}", now) | changes for n in range(9)]
    stub.about_targets = {"idle_default": True}
    stub.change_receptor(None)
    stub.watch(*rows)


def stop_worker(stub: PanelStub) -> None:
    stopped = {"state": "down", "workers": 0}
    stub.change(stations=[each | stopped if each["id"] == "monitor" else each for each in stub.state["stations"]])


@pytest.mark.parametrize(
    ("interrupt", "banner", "title"),
    [
        (lambda stub: stub.change(broker={"ok": False, "seen": time.time()}), "El broker no responde", "Sin noticias"),
        (PanelStub.stop, "Sin conexión con el monitor", "Sin noticias"),
        (stop_worker, "El trabajador del Monitor está detenido", "9 sin datos recientes"),
        (lambda stub: watch_nine(stub, stale=True), "No llegan las respuestas de 9", "9 sin datos recientes"),
    ],
    ids=["broker", "API", "monitor worker", "receptor"],
)
def test_old_data_reads_as_old(stub: PanelStub, visit: Visit, interrupt: Any, banner: str, title: str) -> None:
    watch_nine(stub)
    healthy = {key: stub.state[key] for key in ("broker", "stations")}
    page = visit.open(f"{stub.url}#target=t0", wait_for="#target-incidents tr")
    expect(page.locator("#down")).to_contain_text("7 destinos no están disponibles ahora")

    interrupt(stub)

    expect(page.locator("#target-note")).to_contain_text("entonces no estaba disponible")
    expect(page.locator("#target-status")).to_have_attribute("data-status", "silent")
    expect(page.locator("#target-incidents")).to_contain_text("No se sabe")
    page.keyboard.press("Escape")
    expect(page.locator(".banner:visible")).to_have_text([re.compile(banner)])
    expect(page).to_have_title(f"{title} · Experimento de disponibilidad")
    expect(page.locator("#targets .word")).to_have_text(["Sin datos recientes"] * 9)
    expect(row(page, "t8")).to_contain_text(re.compile("última respuesta hace .* entonces estaba disponible"))
    expect(page.locator("#target-totals")).to_have_text("9 sin datos recientes")
    expect(page.locator("#incidents-card")).not_to_contain_text("abierto")
    if title == "Sin noticias":
        expect(page.locator("#verdict")).to_have_text("Sin datos recientes")
        expect(page.locator("#link")).not_to_have_text("En directo")
        expect(page.locator("#station-monitor .alive")).to_have_text("Sin noticias")
    assert serious_faults(page) == []

    stub.stop()
    stub.change(**healthy)
    watch_nine(stub)
    stub.start()
    expect(page).to_have_title("7 no disponibles · Experimento de disponibilidad")
    expect(page.locator("#open-incidents")).to_have_text("7 abiertos")


def test_a_filtered_list_reads_as_old_without_the_api(stub: PanelStub, visit: Visit) -> None:
    stub.watch(*(make_down(f"t{n}", time.time()) for n in range(20)))
    page = visit.open(stub.url)
    page.get_by_role("searchbox").fill("t19")
    expect(page.locator("#targets .word")).to_have_text(["No disponible :("])
    stub.stop()
    expect(page.locator("#targets .word")).to_have_text(["Sin datos recientes"])


def test_nine_targets_fit_on_one_page(stub: PanelStub, visit: Visit) -> None:
    watch_nine(stub)
    page = visit.open(stub.url, wait_for=NAMES)
    expect(page.locator(NAMES)).to_have_count(9)
    expect(page.locator("#target-pages")).to_be_hidden()


def test_a_queue_without_a_probe_says_why(stub: PanelStub, visit: Visit) -> None:
    queue = {"length": 2, "wait_ms": 0, "no_probe": {"code": "hooks", "text": Obstacle.HOOKS.describe()}}
    stub.watch(make_target("emails", time.time(), kind="queue", queue=queue))
    page = visit.open(stub.url, width=375, wait_for=NAMES)
    expect(row(page, "emails")).to_contain_text("sin sonda: la clase base")
    assert fits(page, "html")


def test_a_removed_target_did_not_recover(stub: PanelStub, visit: Visit) -> None:
    stub.incidents = [make_incident("db", time.time() - 200, 20) | {"removed": True}]
    stub.watch(make_target("db", time.time()))
    page = visit.open(stub.url, locale="en-GB")
    expect(page.locator('#incidents [data-label="Recovered"]')).to_contain_text("No, no longer watched")


def test_named_targets_come_first_and_an_unused_simulation_is_left_out(stub: PanelStub, visit: Visit) -> None:
    page, now = visit.open(stub.url), time.time()
    expect(page.locator("main > .card").first).to_have_id("headline")
    stub.about_targets = {"idle_default": True, "notices": ["targets.toml, línea 3"]}
    stub.watch(make_target("db", now, state="unknown", since=None, failing=5, maintenance_until=now + 60))
    expect(page.locator(NAMES)).to_have_text(["db"])
    expect(page.locator("main > .card").first).to_have_id("targets-card")
    expect(page.locator("main > .card").nth(1)).to_have_id("incidents-card")
    expect(row(page, "db")).to_contain_text("En mantenimiento")
    expect(page.locator(".banner:visible")).to_have_text(["targets.toml, línea 3"])
    assert serious_faults(page) == []


def test_a_thousand_targets_are_paged_searched_and_filtered(stub: PanelStub, visit: Visit) -> None:
    now = time.time()
    stub.watch(*((make_target if n % 10 else make_down)(f"t{n:03d}", now) for n in range(1_000)))
    page = visit.open(stub.url, width=375)
    expect(page.locator("#down")).to_have_text("100 destinos no están disponibles ahora: t000, t010, t020…")
    expect(page.locator("#target-range")).to_have_text("1 a 12 de 1\u202f001")

    page.get_by_role("button", name="Siguientes").click()
    expect(page.locator(NAMES).first).to_have_text("t120")
    page.get_by_role("searchbox").fill("t9")
    expect(page.locator("#target-range")).to_have_text("1 a 12 de 100")
    page.get_by_role("searchbox").fill("t99")
    expect(page.locator(NAMES)).to_have_count(10)
    assert fits(page, "html")
    assert serious_faults(page) == []
    page.get_by_label("Filtrar por estado").select_option("down")
    expect(page.locator(NAMES)).to_have_text(["t990"])
    page.get_by_role("searchbox").fill("nothing")
    expect(page.locator("#no-targets")).to_be_visible()


def test_a_target_keeps_the_keyboard_focus_when_the_list_is_reordered(stub: PanelStub, visit: Visit) -> None:
    now = time.time()
    stub.watch(make_target("orders", now), make_target("payments", now))
    page = visit.open(stub.url)
    button = row(page, "payments").get_by_role("button")
    button.focus()

    stub.watch(make_target("orders", now), make_down("payments", now))

    expect(page.locator(NAMES).first).to_have_text("payments")
    page.keyboard.press("Enter")
    expect(page.locator("#target-title")).to_have_text("payments")
    page.keyboard.press("Escape")
    expect(button).to_be_focused()
    expect(page).to_have_url(stub.url)


@pytest.mark.parametrize(("width", "scheme"), [(375, "light"), (1440, "dark")])
def test_a_linked_target_shows_its_detail_and_is_checked_in_english(
    stub: PanelStub, visit: Visit, width: int, scheme: Any
) -> None:
    watch_three(stub)
    stub.answer, stub.runs = "unavailable", []
    page = visit.open(stub.url, width=width, color_scheme=scheme, locale="en-GB")
    assert fits(page, "html")
    assert serious_faults(page) == []
    assert row(page, "payments").locator(".word").evaluate("word => word.getClientRects().length") == 1

    page.locator("#incidents a").first.click()
    expect(page.locator("#target-incidents tr")).to_have_count(2)
    expect(page.locator("#target-windows tr")).to_have_count(4)
    expect(page.locator("#target-budget tr")).to_have_count(2)
    expect(page.locator("#target-badge")).to_have_attribute("src", re.compile(r"\.svg\?target=payments&lang=en$"))
    page.get_by_role("button", name="Check now").click()
    expect(page.locator("#target-answer")).to_contain_text("unexpected status code (HTTP 500)")
    assert fits(page, "#target")
    assert serious_faults(page) == []
    page.locator("#target-trail").click()
    expect(page.locator("#trail-target")).to_have_text("payments")
    expect(page.locator("#trail-lines li")).to_have_count(5)
    assert spanish([text.replace("&lang=en", "") for text in page.evaluate(TEXTS)]) == []

    page.reload()
    expect(page.locator("#target-status")).to_have_text("Unavailable :(")
    page.go_back()
    expect(page.locator("#target")).to_be_hidden()


def test_a_broker_that_never_answered_gives_a_page_without_targets(stub: PanelStub, visit: Visit) -> None:
    stub.targets = []
    stub.change(broker={"ok": False, "seen": None})
    page = visit.open(stub.url, wait_for="#broker-away")
    expect(page.locator("#no-incidents")).to_be_hidden()
    expect(page).to_have_title("Sin noticias · Experimento de disponibilidad")
    expect(page.locator("#no-targets")).to_be_hidden()
    assert serious_faults(page) == []


def test_a_link_to_an_unknown_target_says_so(stub: PanelStub, visit: Visit) -> None:
    page = visit.open(f"{stub.url}#target=gone")
    expect(page.locator("#target-status")).to_have_text("No existe ese destino.")
    expect(page.get_by_role("button", name="Consultar ahora")).to_be_hidden()


def test_names_and_causes_are_shown_as_text_and_do_not_widen_the_page(stub: PanelStub, visit: Visit) -> None:
    name, detail = f"<i id=probe>{'x' * 52}", f"<img id=probe src=x>{'y' * 170}"
    stub.watch(make_down(name, time.time(), Cause(Code.EXCEPTION, detail)))
    page = visit.open(stub.url, width=375)
    expect(page.locator("#incidents")).to_contain_text(detail)
    assert fits(page, "html")
    page.locator(NAMES).first.click()
    expect(page.locator("#target-cause")).to_contain_text(detail)
    assert fits(page, "#target")
    expect(page.locator("#probe")).to_have_count(0)
