"""Follow the operator's tutorial and guides. `make docs` writes the output of these runs into the pages."""

import re
from pathlib import Path

import pytest
import redis

from experimento.exits import Exit
from tests.support.manual import Page
from tests.support.servers import redis_server
from tests.support.waiting import wait_until

STARTED = "[Ll]isto en|Ready (after|in)"
READY = "otra terminal|another terminal"  # the last lines that `up` prints once a whole suite is ready
PANEL = (STARTED, "Panel")
TARGETS = "^(Destinos|Targets): "


@pytest.mark.page("tutorial-operator", ports=[8001])
def test_the_operator_learns_which_target_is_down_and_why(page: Page) -> None:
    page.start("http.server", "Serving", terminal="site").keep("Serving")
    page.save("targets.toml", "[[target]]")
    page.start("up --targets", READY).keep(PANEL)
    page.run("heartbeat/backup")
    page.run("status", until="2 (de|of) 2").keep(TARGETS)

    page.project.stop("site")
    page.run("heartbeat/backup/1")
    down = page.run("status", until="site: (conexión rechazada|connection refused).*backup: ")
    assert down.keep((TARGETS, "backup: ")).has(r"backup: (el trabajo falló|the job failed)")
    assert page.run("maintenance start").has("site")

    page.start("http.server", "Serving", terminal="site").keep("Serving")
    assert page.run("maintenance stop").has("mantenimiento terminado|maintenance ended")
    page.run("heartbeat/backup")
    page.run("status", until="2 (de|of) 2").keep(TARGETS)
    page.run("stop")
    assert page.project.terminals["up"].wait(60) == 0


@pytest.mark.page("alerts", ports=[8001, 8025])
def test_a_target_that_goes_down_and_recovers_has_an_incident_and_two_mails(page: Page) -> None:
    page.save("inbox.py", "class Inbox")
    page.skip("pip install aiosmtpd")
    page.start("python inbox.py", "Listening", terminal="inbox")
    page.run("export ALERT_URLS")
    page.run("export ALERT_COMMAND")
    assert page.run("test-alert").has(r"mailto-\w+: (entregada|delivered)")

    page.save("targets.toml", "[[target]]")
    page.start("up --targets", READY).keep(PANEL)
    wait_until(lambda: re.search("(Caído|Down): site", page.project.read("inbox.txt")), 60)
    assert page.run("api/incidents", until='"code": "refused"').has('"recovered": null')
    page.run("/metrics", until='suite_target_up{target="site"} 0').keep(("incidents_total", "suite_target_up"))
    page.start("http.server", "Serving", terminal="site").keep("Serving")
    assert page.run("cat inbox.txt", until="(Recuperado|Recovered): site").has("conexión rechazada|connection refused")
    page.run("alerts.jsonl", until='"status": "unavailable"')


@pytest.mark.page("targets", sections=["Watch services and scheduled jobs"], ports=[8001])
def test_a_failed_condition_and_a_failed_job_are_named(page: Page) -> None:
    page.run("mkdir site")
    page.start("http.server", "Serving", terminal="site").keep("Serving")
    page.save("targets.toml", 'name = "shop"')
    page.run("check", Exit.NOT_MET, until="DOWN")

    page.save("targets.toml", 'name = "nightly-export"', append=True)
    page.run("export EXPORT_TOKEN")
    page.start("up --targets", READY).keep(PANEL)
    page.run("false; curl")
    page.run("status", until="shop: .*nightly-export: ").keep((TARGETS, "nightly-export: "))
    page.run("maintenance start")
    (page.directory / "targets.toml").write_text(page.block('name = "orders"'))  # the window outlasts its target
    assert page.run("maintenance stop").has("mantenimiento terminado|maintenance ended")


@pytest.mark.page("operations", sections=["Operate a running suite"])
def test_the_operator_restarts_a_process_and_stops_the_suite(page: Page) -> None:
    started = page.start("experimento up", READY).keep(PANEL)
    page.copy(started, "operations", "make run")  # which executes `up` once it has installed the dependencies
    page.run("restart")
    assert page.run("status").has("platform")
    assert page.run("stop").has("LOGS_MAX_SIZE")


@pytest.mark.page("operations", sections=["Several machines"])
def test_a_check_passes_through_two_machines(page: Page, tmp_path: Path) -> None:
    with redis_server(tmp_path) as port:
        page.replacements["10.0.0.5:6379"] = f"127.0.0.1:{port}"
        page.run("export BROKER_URL")
        page.start("up api", STARTED).keep(STARTED)
        page.project.env |= {"VAR_DIR": "second/var", "LOGS_DIR": "second"}
        page.start("up platform", STARTED, terminal="second").keep(STARTED)
        page.run("curl", until='"received"').keep(("{", '"text"'))
        page.project.stop("second")
        page.project.stop()


@pytest.mark.page("operations", sections=["Managed Redis"])
def test_up_names_the_permission_that_is_missing(page: Page, tmp_path: Path) -> None:
    with redis_server(tmp_path) as port, redis.Redis(port=port) as admin:
        admin.execute_command("ACL SETUSER suite on >PASSWORD ~* &* +@all -@dangerous")
        page.replacements["redis.example.com:6379"] = f"127.0.0.1:{port}"
        page.run("export BROKER_URL")
        assert page.run("experimento up", Exit.USAGE).has("INFO")


@pytest.mark.page("python-api")
def test_the_documented_python_probe_is_available(page: Page) -> None:
    page.save("my_probes.py", "def has_free_space")
    page.save("targets.toml", "[[target]]")
    page.run("check", until="✓ disk")


@pytest.mark.page("targets", sections=["Check targets without the suite"], ports=[8001, 11211])
def test_check_tries_a_site_a_port_and_a_queue_once(page: Page, tmp_path: Path) -> None:
    with redis_server(tmp_path) as port:
        page.project.env["APP_BROKER_URL"] = broker = f"redis://127.0.0.1:{port}/0"
        page.project.start("site", f"python -m http.server {page.ports[8001]} --bind 127.0.0.1")
        page.project.start("worker", f"celery -b {broker} worker -Q emails --pool=threads --without-mingle")
        page.save("targets.toml", "[[target]]")
        page.run("check targets.toml", Exit.NOT_MET, until="✓ site .* ✕ cache .* ✓ emails ")
        page.run("--nagios", until="^OK - ")
        page.project.stop("worker")
