"""Read the variables and the shell commands of the CI templates in deploy/ci."""

import re

import yaml

from comun.installation import ROOT


def _read_template(name: str, *, with_load: bool) -> dict:
    text = (ROOT / "deploy" / "ci" / name).read_text()
    return yaml.safe_load(re.sub(r"(?m)^( +)# (?=[- ] )", r"\1", text) if with_load else text)


def read_github_job(*, with_load: bool = False) -> tuple[dict[str, str], list[str]]:
    """Return the job's variables and commands. `with_load` uncomments its optional step."""
    job = _read_template("github-actions.yml", with_load=with_load)["jobs"]["availability"]
    steps = [step for step in job["steps"] if step.get("name") not in ("Summary", "Comment")]  # they need GitHub
    return job["env"], [line for step in steps for line in step.get("run", "").splitlines()]


def read_github_step(name: str) -> dict:
    job = _read_template("github-actions.yml", with_load=False)["jobs"]["availability"]
    return next(step for step in job["steps"] if step.get("name") == name)


def read_gitlab_job(*, with_load: bool = False) -> tuple[dict[str, str], list[str]]:
    job = _read_template("gitlab-ci.yml", with_load=with_load)["availability"]
    return job["variables"], [*job["before_script"], *job["script"], *job["after_script"]]
