"""The page about an application of one's own, by which a reader gets to what was lost, and where."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from experimento.exits import Exit
from experimento.supervision import broker as embedded
from tests.acceptance.conftest import ROOT
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import free_port

pytestmark = pytest.mark.elsewhere
PAGE = ROOT / "docs" / "accounting.md"


def test_the_commands_of_the_page_say_what_was_lost_and_where(clone: Path, tmp_path: Path) -> None:
    site = tmp_path / "site"  # not into the environment that the tests run in, which has Celery
    process = BrokerProcess(embedded.prepare(tmp_path, free_port()))
    process.start()
    blocks = re.findall(r"^```bash\n(.+?)\n```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    (block,) = (block for block in blocks if "shop.py" in block)
    block = block.replace("pip install ", f"pip install --no-deps --target {site} ").replace("1min", "10s")
    variables = {
        "BROKER_URL": process.broker.tcp_url,
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "PYTHONPATH": str(site),
    }
    try:
        done = subprocess.run(
            ["bash", "-c", block], cwd=clone, env=os.environ | variables, capture_output=True, text=True, check=False
        )
    finally:
        process.kill()
    assert done.returncode in (Exit.MET, Exit.INCONCLUSIVE, Exit.BROKEN), done.stderr
    total = re.search(r"^Peticiones: 300 = (.+)$", done.stdout, re.MULTILINE)
    assert total, done.stdout
    assert sum(map(int, re.findall(r"\d+", total[1]))) == 300
    assert (clone / "account.html").stat().st_size > 10_000
