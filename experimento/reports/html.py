"""The report as one HTML file that needs no network: template, style, script and uPlot are put into it.

`capacity` draws its page in the same way.
"""

import base64
import hashlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from itertools import pairwise
from pathlib import Path
from typing import Any

from jinja2 import Environment, FileSystemBytecodeCache, FileSystemLoader, StrictUndefined
from jinja2.bccache import Bucket
from markupsafe import Markup

from comun.config.settings import ROOT
from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import _, current, ngettext
from comun.installation import IS_INSTALLED
from experimento.exits import Exit
from experimento.judgement import wording
from experimento.judgement.judging import is_closed
from experimento.judgement.models import EventEntry, RunInfo, Share, Summary, TimeAvailability, TrailSample
from experimento.reconciliation.findings import FINDING_TITLES
from experimento.reports.provenance import MODELS, rows
from experimento.reports.run_events import clock, tell
from experimento.reports.text import error_budget, gaps_of, headline, required_service
from experimento.runs.events import Kind
from experimento.runs.latency import END_TO_END, GET, PERCENTILES
from experimento.runs.run_folder import FINDINGS

_TEMPLATES = Path(__file__).resolve().parent / "templates"
_COLOURS = 5  # of hops, in report.css
_BAD = (Kind.ENDED, Kind.STOPPED, Kind.KILLED, Kind.GIVEN_UP, Kind.LOST, Kind.NOTED)  # marks of two kinds
_GOOD = (Kind.READY, Kind.BACK)
_STATES = {Exit.MET: "met", Exit.NOT_MET: "not_met", Exit.INCONCLUSIVE: "inconclusive", Exit.BROKEN: "broken"}


class _Compiled(FileSystemBytecodeCache):
    """Compiled templates, kept where Python keeps its own; where nothing may be written, each process compiles them.

    Each language has its own: what does not change, as `{{ 0.95 | percent }}`, is worded when it is compiled.
    """

    def __init__(self) -> None:
        super().__init__(str(_TEMPLATES / "__pycache__"), f"{current()}-%s.jinja")

    def dump_bytecode(self, bucket: Bucket) -> None:
        with suppress(OSError):
            Path(self.directory).mkdir(exist_ok=True)
            super().dump_bytecode(bucket)


def make_environment() -> Environment:
    """Return what renders pages: their templates extend page.html."""
    environment = Environment(
        loader=FileSystemLoader(_TEMPLATES),
        bytecode_cache=None if IS_INSTALLED else _Compiled(),  # an installed package is never written to
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        keep_trailing_newline=True,
    )
    environment.filters.update(percent=percent, count=count, duration=wording.duration, moment=_moment,
        latency=wording.latency, source=_source, clock=clock, sentence=wording.sentence)  # fmt: skip
    environment.globals.update(
        _=_, ngettext=ngettext, language=current(), decimal=decimal, inlined=_inlined, placed=_Placed()
    )
    return environment


def render_html(summary: Summary) -> str:
    environment = make_environment()
    environment.globals.update(
        between=wording.between, by_time=wording.BY_TIME, outages=wording.outages, mean_times=wording.mean_times,
        verdict_by_time=wording.verdict_by_time, too_few=wording.too_few, new_look=wording.NEW_LOOK,
        more_reasons=wording.more_reasons,
        get=GET, end_to_end=END_TO_END, outcomes=wording.OUTCOME_TITLES,
        findings={name: _(FINDING_TITLES[name]) for name in FINDINGS}, ranks=list(PERCENTILES),
        verdict_of=wording.verdict_of,
    )  # fmt: skip
    target, reported = required_service(summary), summary["reported"]
    stages = wording.stage_titles(summary)
    hops = [stage for stage in stages if stage not in (GET, END_TO_END)]
    return environment.get_template("report.html").render(
        summary,
        headline=headline(summary),
        gaps=gaps_of(summary),
        stages=stages,
        stage_names={
            stage: stage if summary["run"]["plan"].get("request") else wording.STAGE_NAMES.get(stage, stage)
            for stage in stages
        },
        hops={hop: number % _COLOURS + 1 for number, hop in enumerate(hops)},
        ends=wording.ends(summary),
        state=_STATES[Exit(summary["exit"])],
        load=_load(summary["run"]),
        closed=wording.CLOSED if is_closed(summary["run"]["plan"]) else None,
        target=target,
        error_budget=error_budget(summary),
        service_floor=_floor(summary["service"], target),
        time_floor=_floor(summary["downtime"]["proven"], target),
        reported_floor=_floor(reported, reported["setting"] if reported else None),
        faults=tell(summary),
        made_with=rows(summary["run"]),
        marks=_marks(summary),
        splits=[_split(trail, hops) for trail in summary["trails"] if hops],  # none after the clock was set
    )


class _Placed:
    """Rules for what is placed by figures: the page's policy lets no element have a style of its own."""

    def __init__(self) -> None:
        self._rules: list[str] = []

    def __call__(self, rule: str) -> Markup:
        """Keep a rule, and return the attribute that it applies to."""
        self._rules.append(rule)
        return Markup(' data-place="{}"').format(len(self._rules)).strip()

    def rules(self) -> Markup:
        """Return all of them; they hold numbers only."""
        return Markup("\n".join(f'[data-place="{n}"] {{{rule}}}' for n, rule in enumerate(self._rules, 1)))  # noqa: S704


def _source(text: str) -> Markup:
    """Return what the policy calls the one script or style that is this text."""
    digest = base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()
    return Markup("'sha256-{}'").format(digest)


def _inlined(name: str) -> Markup:
    """Return a file of this repository as it is (uPlot: the panel's); it never holds anything of the run's."""
    return Markup((ROOT / name).read_text(encoding="utf-8"))  # noqa: S704


def _moment(microseconds: int) -> str:
    """Write a time in UTC; the page's script turns it into the reader's own."""
    try:
        return f"{datetime.fromtimestamp(microseconds / 1e6, UTC):%Y-%m-%d %H:%M:%S.%f}"
    except (ValueError, OverflowError, OSError):  # another system's clock may say anything
        return "—"


def _load(run: RunInfo) -> str:
    plan = run["plan"]
    model, users, per_user, rate = plan.get("model"), plan.get("threads"), plan.get("requests"), plan.get("rate")
    parts = [MODELS[model]] if model in MODELS else []
    if users is not None and per_user is not None:
        threads = ngettext("{n} hilo", "{n} hilos", users, n=count(users))
        requests = ngettext("{n} petición", "{n} peticiones", per_user, n=count(per_user))
        parts.append(f"{threads} × {requests}")
    if rate is not None:
        parts.append(_("{n} peticiones/s previstas", n=wording.number(rate)))
    if run["rate"]:
        time = wording.duration(run["seconds"] * 1e6)
        parts.append(
            _("{n} peticiones/s durante {time}", n=decimal(run["rate"], 0 if run["rate"] >= 10 else 2), time=time)
        )
    return " · ".join(parts)


def _marks(summary: Summary) -> dict[str, Any]:
    """Return what is drawn on the time axis, in seconds from its start.

    Moments at which something failed or was back; when requests were not served or the broker was away; and when an
    experiment did a fault.
    """
    events, start, end = summary["events"]["list"], summary["timeline"]["start"], summary["run"]["ended"]
    outages = [(each["from"], each["to"]) for each in summary["events"]["stretches"]]
    spans = {
        "spans": [*_spans(events, Kind.LOST, Kind.BACK, end), *outages],
        "faults": _spans(events, Kind.INJECTED, Kind.UNDONE, end),
    }
    return {
        "bad": [(each["at"] - start) / 1e6 for each in events if each["kind"] in _BAD],
        "good": [(each["at"] - start) / 1e6 for each in events if each["kind"] in _GOOD],
        **{
            name: [[(first - start) / 1e6, (last - start) / 1e6] for first, last in each]
            for name, each in spans.items()
        },
    }


def _spans(events: Sequence[EventEntry], begins: Kind, ends: Kind, last: int) -> Iterator[tuple[int, int]]:
    """Yield from when to when each thing of a kind lasted; one without an end, until the last moment."""
    for place, event in enumerate(events):
        if event["kind"] == begins:
            later = (each["at"] for each in events[place:] if (each["kind"], each["name"]) == (ends, event["name"]))
            yield event["at"], next(later, last)


def _floor(found: Share | TimeAvailability | None, mark: float | None) -> float:
    """Return where an axis of shares starts, so that the interval and the mark can be told apart."""
    room = 1 - min(found["low"] if found else 0.0, 1.0 if mark is None else mark)
    return next((1 - step for step in (0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5) if room * 1.1 <= step), 0.0)


def _split(trail: TrailSample, hops: Sequence[str]) -> dict[str, Any]:
    """Split a trail into the time each hop took, None from the hop it did not reach on."""
    times = [trail["intended"], *trail["trail"]]
    steps = [None if before is None or after is None else after - before for before, after in pairwise(times)]
    known = [time for time in times if time is not None]
    total = known[-1] - known[0]
    return {**trail, "steps": dict(zip(hops, steps, strict=True)), "total": total}
