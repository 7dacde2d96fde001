"""Follow each tutorial on a copy of the project: every code block, in order, with other ports."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from comun.installation import ROOT
from experimento.exits import Exit
from experimento.supervision import broker as embedded
from tests.support.broker_process import BrokerProcess
from tests.support.edited_project import Project, copied
from tests.support.waiting import free_port

pytestmark = pytest.mark.elsewhere


@pytest.fixture
def project(tmp_path: Path) -> Iterator[Project]:
    leftovers = shutil.ignore_patterns("*.pid", "*.log", "*.sqlite3*", "celery-accounting")
    shutil.copytree(ROOT / "examples", tmp_path / "examples", ignore=leftovers)
    shutil.copy(ROOT / "test_monitor.py", tmp_path)
    with copied(tmp_path) as copy:
        copy.env |= {"no_proxy": "127.0.0.1", "PORT": str(free_port()), "PYTHONPATH": str(tmp_path)}
        yield copy


def read_steps(name: str, project: Project) -> list[str]:
    """Return a tutorial's commands and files in order, with the project's ports."""
    text = (ROOT / "docs" / f"tutorial-{name}.md").read_text()
    text = re.sub(
        r"\b(5000|5200|800[01])\b", lambda port: project.env["MONITOR_PORT" if port[0] == "5000" else "PORT"], text
    )
    blocks = re.findall(r"^```(\w+)\n(.*?)\n```$", text, re.MULTILINE | re.DOTALL)
    return [step for language, block in blocks for step in (block.splitlines() if language == "bash" else [block])]


def run(project: Project, command: str, *codes: int) -> str:
    """Run a command, check its exit code (by default 0) and return its output."""
    with (project.folder / "typed.out").open("w") as output:  # a background process would hold a pipe open
        ended = subprocess.run(
            ["sh", "-c", command], cwd=project.folder, env=project.env, stdout=output, stderr=output, check=False
        )
    assert ended.returncode in (codes or (0,)), project.output("typed")
    return project.output("typed")


@pytest.mark.parametrize("proved", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_the_engineer_finds_the_setting_that_loses_tasks(project: Project, proved: bool) -> None:
    install, start, init, check, diagnose, prove, stop = read_steps("celery", project)
    assert install.startswith("pip install ./celery_accounting")  # PYTHONPATH has it
    (folder := project.folder / "redis").mkdir()
    broker = BrokerProcess(embedded.prepare(folder, free_port()))
    broker.start()
    try:
        project.env["BROKER_URL"] = broker.broker.tcp_url
        run(project, start)
        project.get("/docs", int(project.env["PORT"]))
        assert "store.charge → store.ship → store.tell" in run(project, init)
        run(project, check)
        risks = run(project, diagnose, Exit.NOT_MET)
        assert "app.conf.task_acks_late = True" in risks
        assert '"visibility_timeout": 300' in risks
        if proved:
            assert re.search(r"store\.ship +│ empezada +│ trabajador +│ perdida", run(project, prove, Exit.NOT_MET))
        run(project, stop)
    finally:
        broker.kill()
