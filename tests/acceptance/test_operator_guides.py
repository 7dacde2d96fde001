"""Follow the operator's tutorial and guides. `make docs` writes the output of these runs into the pages."""

import pytest

from tests.support.manual import Page

pytestmark = pytest.mark.elsewhere

READY = "otra terminal|another terminal"  # the end of the message that `up` prints once it is ready
TARGETS = "^(Destinos|Targets): "


@pytest.mark.page("tutorial-operator", ports=[8001])
def test_the_operator_learns_which_target_is_down_and_why(page: Page) -> None:
    page.start("http.server", "Serving", terminal="site").keep("Serving")
    page.save("targets.toml", "[[target]]")
    page.start("up --targets", READY).keep(("Todo listo|Ready after", "Panel"))
    page.run("heartbeat/backup")
    page.run("status", until="2 (de|of) 2").keep(TARGETS)

    page.project.stop("site")
    page.run("heartbeat/backup/1")
    down = page.run("status", until="site: (conexión rechazada|connection refused).*backup: ")
    assert down.keep((TARGETS, "backup: ")).has(r"backup: (el trabajo falló|the job failed)")
    assert page.run("maintenance start").has("site")
    page.run("stop")
    assert page.project.terminals["up"].wait(60) == 0
