"""The shell steps of the CI templates, in a repository that holds only an example application."""

import json
import shutil
import subprocess
import sys
from xml.etree import ElementTree

import pytest

from celery_proof.tests.support.ci_templates import read_github_job, read_github_step, read_gitlab_job
from tests.support.packaging import UV, git_repository, locked_versions, run, user_environment
from tests.support.servers import redis_server
from tests.support.waiting import free_port, running_for


def test_both_templates_run_the_same_commands():
    github_variables, github_steps = read_github_job(with_load=True)
    gitlab_variables, gitlab_steps = read_gitlab_job(with_load=True)
    assert github_steps == gitlab_steps
    assert github_variables.keys() <= gitlab_variables.keys()
    assert github_variables["EXPERIMENT"] == gitlab_variables["EXPERIMENT"]
    assert "CELERY_ACCOUNTING_PAUSES=1 sh start.sh" in github_steps


def test_a_read_only_token_fails_no_job_and_still_gets_the_report(tmp_path):
    assert read_github_step("Comment")["continue-on-error"]
    (tmp_path / "availability.md").write_text("the report")
    command = f"GITHUB_STEP_SUMMARY=summary; {read_github_step('Summary')['run']}"
    subprocess.run(["sh", "-c", command], cwd=tmp_path, check=True)
    assert (tmp_path / "summary").read_text() == "the report"


@pytest.mark.timeout(1_200)
def test_the_steps_install_from_a_git_url_and_end_with_a_report(tmp_path):
    variables, steps = read_gitlab_job(with_load=True)
    # On a busy machine the example can miss its requirements. Any verdict will do; a loss or an error will not.
    judged = ("experimento load", "experimento faults")
    steps = [f"{step} || test $? -le 2" if step.startswith(judged) else step for step in steps]
    # The example loses work, which the faults of one task show. The tutorial's test runs a job that passes.
    steps[steps.index("experimento diagnose --prove --severity high")] += " --task ship || test $? = 1"
    repository, runner = tmp_path / "application", tmp_path / "runner"
    url = git_repository(tmp_path / "suite")
    shutil.copytree(tmp_path / "suite" / "examples" / "store", repository)
    run(UV, "venv", "--seed", "--python", sys.executable, runner)  # the runner's own Python
    constraints = locked_versions(tmp_path)
    with redis_server(tmp_path, "--appendonly", "yes") as port, (tmp_path / "job.txt").open("w+") as output:
        env = user_environment(**variables) | {
            "SUITE_GIT_URL": url,
            "BROKER_URL": f"redis://127.0.0.1:{port}/0",
            "APP_BROKER_URL": f"redis://127.0.0.1:{port}/0",
            "LANGUAGE": "en",  # the tests' own language would override the template's LANG
            "PORT": str(free_port()),
            "UV_TOOL_DIR": str(tmp_path / "tools"),
            "UV_TOOL_BIN_DIR": str(tmp_path / "bin"),
            "UV_CONSTRAINT": str(constraints),
            "PIP_CONSTRAINT": str(constraints),
            "PIP_QUIET": "1",
            "PIP_NO_COMPILE": "0",  # pip reads this value as "do not compile"
        }
        env["PATH"] = f"{runner / 'bin'}:{tmp_path / 'bin'}:{env['PATH']}"
        try:
            # A file, not a pipe: the application's processes outlive the job.
            job = subprocess.run(
                ["bash", "-exc", "\n".join(steps)], cwd=repository, env=env, stdout=output, stderr=output, check=False
            )
        finally:
            for process in running_for(repository):
                process.kill()
        output.seek(0)
        assert job.returncode == 0, output.read()
    cases = ElementTree.parse(repository / "availability.xml").findall(".//testcase")  # noqa: S314 our own report
    failures = [case.get("name") for case in cases if case.find("failure") is not None]
    assert any(name.startswith("store.ship · ") and "publication of store.tell" in name for name in failures), failures
    assert "app.conf.task_acks_late = True" in (repository / "availability.md").read_text()
    assert "python -m experimento" not in (tmp_path / "job.txt").read_text()
    (fault,) = json.loads(next(repository.glob("runs/*/faults.json")).read_text())["faults"]
    assert (fault["fault"], fault["accepted"] > 0, fault["lost"]) == ("worker-restart", True, 0)
    installed = run(runner / "bin" / "pip", "freeze")
    assert "celery-accounting" in installed
    assert "experimento" not in [line.partition("-")[0] for line in installed.splitlines()]
