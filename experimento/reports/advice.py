"""Whole commands that follow up on a stored run, whichever program made it."""

from collections.abc import Sequence
from math import ceil

from comun.i18n import language
from comun.i18n.language import _
from comun.quoting import join_masked
from comun.secrets import MASK
from comun.stats.intervals import ALPHA
from comun.text import clean
from experimento.judgement.models import Summary
from experimento.stats.metrics import find_metric
from experimento.stats.planning import make_goal

_LONGEST_COMMAND = 2_000  # characters
_EXAMPLE_OUTAGE = 5  # seconds
LONGEST_ADVISED = 86_400  # seconds, the most that `load --duration` takes
_MARGIN = 1.1  # of a run's length


def build_open_load_command(summary: Summary, options: Sequence[str] = ()) -> str:
    """Return the command that repeats a closed load as an open one, at its mean rate. `options` select the system."""
    seconds = max(summary["run"]["seconds"], summary["requests"]["intended"] / _choose_rate(summary), 1)
    return _build_load_command(summary, ceil(seconds), summary["run"]["plan"].get("outage"), options)


def plan_longer_outage(summary: Summary) -> tuple[int, int, str]:
    """Return an outage that a met run does not cover, the length of a load that does (seconds), and its command."""
    results = [item for item in summary["requirements"] if item["groups"]]
    covered = max(item.get("groups_time") or 0 for item in results) / 1e6
    outage = max(_EXAMPLE_OUTAGE, ceil(2 * covered))
    rate = _choose_rate(summary)
    load = {"outage": f"{outage}s", "rate": rate, "arrivals": "constant"}
    goal = make_goal(max(item["target"] for item in results), ALPHA, load)
    seconds = ceil(_MARGIN * goal.needed(0) / rate)
    return outage, seconds, _build_load_command(summary, seconds, f"{outage}s")


def _choose_rate(summary: Summary) -> int:
    return max(1, round(summary["run"]["plan"].get("rate") or summary["run"]["rate"] or 0))


def _build_load_command(summary: Summary, seconds: int, outage: str | None, options: Sequence[str] = ()) -> str:
    words = ["load", "--rate", f"{_choose_rate(summary)}/s", "--duration", f"{seconds}s"]
    if outage:
        words += ["--outage", outage]
    plan = summary["run"]["plan"]
    if plan.get("is_connection_mode_chosen") and (connection_mode := plan.get("connection_mode")):
        words += ["--connections", connection_mode]
    for item in summary["requirements"]:
        if not find_metric(item["subject"]).needs_fault:  # only `faults run` takes the others
            words += ["--require", item["text"]]
    # A masked address would send the load to another path.
    words += ["URL" if MASK in word else word for word in options or _list_system_options(summary)]
    return clean(f"{language.command()} {join_masked(*words)}", _LONGEST_COMMAND)


def _list_system_options(summary: Summary) -> list[str]:
    plan = summary["run"]["plan"]
    if "system_options" in plan:
        return plan["system_options"]
    if "experiment" in plan:  # the run did not store its file's path
        return ["--experiment", _("ARCHIVO")]
    url = plan.get("url")
    return ["--url", url] if url else []
