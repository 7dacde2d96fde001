"""Print a stored run's page in the environment's language, and change none of its files. The panel runs this module."""

import sys
from dataclasses import replace
from pathlib import Path

from comun import files
from comun.i18n import language
from experimento.judgement.summary import summarize
from experimento.reports import formats
from experimento.reports.judge_folder import declare_outage, read_requirements
from experimento.runs import run_folder
from experimento.stats.outage import read_declared_outage


def render_stored_run(folder: Path) -> str:
    """Return the page of a run as it was last judged; "" if this release would give it another verdict.

    `report` may have judged it with other requirements or another outage than those of its `run.json`.
    """
    stored = files.read_json(folder / formats.SUMMARY)
    run = declare_outage(run_folder.read_run(folder), read_declared_outage(stored["run"]["plan"]))
    texts = [item["text"] for item in stored["requirements"]]
    summary = summarize(run, read_requirements(replace(run, plan={**run.plan, "requirements": texts})))
    return formats.render(summary, "html") if summary["exit"] == stored["exit"] else ""


if __name__ == "__main__":
    language.start([])
    sys.stdout.buffer.write(render_stored_run(Path(sys.argv[1])).encode(errors="backslashreplace"))
