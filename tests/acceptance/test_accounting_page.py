"""Follow the guide to `account`: kill the example shop's worker, and find every order again."""

from pathlib import Path

import pytest

from experimento.exits import Exit
from tests.support.manual import Page
from tests.support.servers import redis_server


@pytest.mark.page("accounting")
def test_account_gives_an_outcome_for_every_order_after_a_kill(page: Page, tmp_path: Path) -> None:
    with redis_server(tmp_path) as port:
        page.project.env["BROKER_URL"] = f"redis://127.0.0.1:{port}/0"
        page.replacements["localhost:6379"] = f"127.0.0.1:{port}"
        page.skip("pip install")  # PYTHONPATH has the package
        for command in ("cd examples", "export", "put 40", "first.pid", "kill -9", "second.pid", "cd ../.."):
            page.run(command)
        # The kill may come between two tasks, and then loses nothing.
        account = page.run("account", Exit.BROKEN, Exit.INCONCLUSIVE, Exit.MET)
        first_finding = [("^Causas y|^Causes and", "https://|^$")] if account.code == Exit.BROKEN else []
        assert account.keep(*first_finding, ("^(Aplicación|Application): ", None)).has("(Peticiones|Requests): 40 = ")
        assert (page.project.folder / "account.html").stat().st_size > 5_000
        page.run("kill $(cat")
