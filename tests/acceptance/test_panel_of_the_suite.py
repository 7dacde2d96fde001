"""The panel of the real suite in a real Chromium: checks, and runs that are started, followed, read and compared."""

import re
import socket
from collections.abc import Callable
from contextlib import ExitStack
from select import select

import requests
from playwright.sync_api import expect

from tests.acceptance.conftest import Suite
from tests.acceptance.test_panel import RECEPTOR, Visit, browser, serious_faults, visit
from tests.support.waiting import wait_until

__all__ = ("browser", "visit")  # fixtures
TOKEN = "un-token-de-prueba"  # noqa: S105 the test's own


def test_the_real_suite_shows_a_check_a_receptor_set_to_nothing_and_its_own_absence(
    start_suite: Callable[..., Suite], visit: Visit
) -> None:
    suite = start_suite(RECEPTOR_AVAILABILITY="1")
    page = visit.open(suite.url, wait_for=RECEPTOR)
    ask = page.get_by_role("button", name="Consultar estado")

    ask.click()
    expect(page.locator("#answer")).to_contain_text("Disponible :) en")
    expect(page.locator(RECEPTOR)).to_have_text("Disponible :)")
    expect(page.locator("#checks tr")).to_have_count(1)
    expect(page.locator("#logs li")).to_have_count(5)
    page.get_by_role("button", name="Ver recorrido").click()
    expect(page.locator("#trail-hops tr")).to_have_count(5)
    log = suite.logs_dir / "logs.txt"
    wait_until(lambda: log.exists() and log.read_text("utf-8").count("\n") == 5, 90)
    expect(page.locator("#trail-lines li")).to_have_text(log.read_text("utf-8").splitlines())
    assert serious_faults(page) == []
    page.get_by_role("button", name="Cerrar").click()

    suite.interrupt()
    expect(page.locator("#stale")).to_be_visible()

    places = {"VAR_DIR": str(suite.var_dir), "LOGS_DIR": str(suite.logs_dir), "MONITOR_PORT": str(suite.port)}
    start_suite(RECEPTOR_AVAILABILITY="0", **places)
    expect(page.locator("#stale")).to_be_hidden()
    for _ in range(12):  # one answer alone does not make a state
        requests.get(f"{suite.url}/status", timeout=60).raise_for_status()
    ask.click()
    expect(page.locator("#answer")).to_contain_text("No disponible :( en")
    expect(page.locator(RECEPTOR)).to_have_text("No disponible :(")
    assert serious_faults(page) == []


def test_a_run_is_started_followed_read_compared_and_stopped(start_suite: Callable[..., Suite], visit: Visit) -> None:
    suite = start_suite(MONITOR_TOKEN=TOKEN)
    assert requests.post(f"{suite.url}/api/runs", json={}, timeout=60).status_code == 401
    credentials = {"username": "x", "password": TOKEN}
    page = visit.open(suite.url, wait_for=RECEPTOR, http_credentials=credentials)
    expect(page.locator("#no-runs")).to_be_visible()

    for name in ("antes", "despues"):
        page.get_by_label("Hilos").fill("20")
        page.get_by_label("Peticiones por hilo").fill("2")
        page.get_by_label("Nombre").fill(name)
        page.get_by_role("button", name="Iniciar ejecución").click()
        expect(page.locator("#current-text")).to_contain_text(f"«{name}», 20 × 2")
        expect(page.locator("#current-text")).to_have_text(f"«{name}» terminó: ya está en la lista")
    rows = page.locator("#runs tr")
    expect(rows).to_have_count(2)
    expect(rows.first).to_contain_text("despues")
    expect(rows.first).to_contain_text(re.compile("Cumple|No concluyente"))
    expect(page.locator("#last-run")).to_have_text(rows.first.locator(".verdict").inner_text())
    assert serious_faults(page) == []

    for box in page.locator("#runs input").all():
        box.check()
    page.get_by_role("button", name="Comparar las dos marcadas").click()
    expect(page.locator("#comparison-main tr").first).to_contain_text("Disponibilidad del servicio")
    expect(page.locator("#comparison-bars")).to_contain_text("p99")
    expect(page.locator("#comparison .sides li")).to_contain_text(["A antes", "B despues"])
    page.get_by_role("button", name="Cerrar").click()

    rows.first.get_by_role("link", name="Informe").click()
    expect(page.locator("canvas").first).to_be_visible()  # its scripts run, in an origin of its own
    assert page.evaluate("origin") == "null"
    page.go_back()

    page.get_by_label("Peticiones por hilo").fill("100")
    page.get_by_role("button", name="Iniciar ejecución").click()
    expect(page.locator("#current-text")).to_contain_text("Pone carga")
    answer = requests.post(
        f"{suite.url}/api/runs",
        json={"threads": 1, "requests": 1, "name": "otra"},
        headers={"Authorization": f"Bearer {TOKEN}"},
        timeout=60,
    )
    assert (answer.status_code, answer.json()["detail"]) == (
        409,
        "Ya hay una ejecución en marcha; se hace una a la vez.",
    )
    page.get_by_role("button", name="Detener").click()
    expect(page.locator("#current-text")).to_contain_text("terminó: ya está en la lista")
    expect(rows.first).to_contain_text("interrumpida")


def test_who_sends_half_an_order_keeps_nobody_out(suite: Suite) -> None:
    head = f"POST /api/runs HTTP/1.1\r\nHost: 127.0.0.1:{suite.port}\r\nContent-Type: application/json\r\n"
    address = ("127.0.0.1", suite.port)
    with ExitStack() as stack:  # more than both processes have threads
        clients = [stack.enter_context(socket.create_connection(address)) for _ in range(140)]
        for client in clients:
            client.sendall(f"{head}Content-Length: 60\r\n\r\n{{".encode())
        wait_until(lambda: len(select(clients, [], [], 0)[0]) > 120, timeout=10)  # a few are waited for
        assert requests.get(f"{suite.url}/health/live", timeout=30).status_code == 200


def test_a_run_that_goes_on_ends_with_the_suite(suite: Suite) -> None:
    order = {"threads": 5, "requests": 100, "name": "larga"}
    assert requests.post(f"{suite.url}/api/runs", json=order, timeout=60).status_code == 202
    assert suite.interrupt() == 0
    assert suite.processes() == []
