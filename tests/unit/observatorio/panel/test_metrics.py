import json
import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

import pytest
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.messages import Status
from observatorio.counters.latency import BINS, BOUNDS
from observatorio.counters.time_buckets import Chunk
from observatorio.panel import target_metrics
from observatorio.panel.metrics import build_registry
from observatorio.panel.snapshot import Snapshot, make_empty_snapshot
from observatorio.panel.target_rows import Entry
from observatorio.watch.alerts.health import ChannelFailure
from observatorio.watch.incidents import Incident
from observatorio.watch.targets.roster import build_roster
from observatorio.watch.targets.state import TargetState

ROOT = Path(__file__).parents[4]
DEPLOY = ROOT / "deploy"


def page(**values: object) -> str:
    def read(chunks: Sequence[Chunk], now: float) -> Snapshot:
        return make_empty_snapshot(chunks)._replace(receptor=TargetState(Status.AVAILABLE), **values)

    return generate_latest(build_registry(read, 0.99)).decode()


def samples(**values: object) -> list[Sample]:
    return [sample for family in text_string_to_metric_families(page(**values)) for sample in family.samples]


def target_samples() -> list[Sample]:
    """Return every sample that one target can have."""
    incident = Incident("default", Status.UNAVAILABLE, 1.0, escalated=1.5)
    state = TargetState(Status.UNAVAILABLE, said=1.0, latency=1, incident=incident)
    entries = [Entry(build_roster(Settings())["default"], state)]
    families = (*target_metrics.collect_counters(entries, {}, {}), *target_metrics.collect_gauges(entries, 2.0))
    return [sample for family in families for sample in family.samples]


def names() -> set[str]:
    failing = {"webhook": ChannelFailure("webhook", {"en": "HTTP 404"}, 1.0, 1)}
    return {sample.name for sample in (*samples(failing_channels=failing), *target_samples())}


def collect_names_in_maintenance():
    target = replace(build_roster(Settings())["default"], maintenance_until=9.0)
    families = target_metrics.collect_gauges([Entry(target, TargetState())], 2.0)
    return {sample.name for family in families for sample in family.samples}


def test_a_histogram_adds_up_and_ends_at_infinity():
    totals = {"check:0": 2, "check:3": 5, f"check:{BINS - 1}": 1, "check:us": 3_500_000}
    told = page(totals=totals)
    assert f'suite_check_seconds_bucket{{le="{BOUNDS[0]:g}"}} 2.0' in told
    assert f'suite_check_seconds_bucket{{le="{BOUNDS[-1]:g}"}} 7.0' in told
    assert 'suite_check_seconds_bucket{le="+Inf"} 8.0' in told
    assert "suite_check_seconds_sum 3.5" in told


def test_without_a_broker_only_that_is_told():
    def away(chunks: Sequence[Chunk], now: float) -> Snapshot:
        raise StoreUnavailable("away")

    told = generate_latest(build_registry(away, 0.99)).decode()
    assert [line for line in told.splitlines() if not line.startswith("#")] == ["suite_broker_up 0.0"]


def test_how_many_messages_are_taken_is_not_known_where_the_broker_hides_it():
    assert "suite_unacknowledged_messages 3.0" in page(unacknowledged=3, queue_ages={"logs": 0})
    assert "suite_unacknowledged_messages NaN" in page(queue_ages={})


def test_making_the_registry_reads_nothing():
    def never(chunks: Sequence[Chunk], now: float) -> Snapshot:
        raise AssertionError("read")

    build_registry(never, 0.99)


@pytest.mark.parametrize("path", ["prometheus/alerts.yml", "prometheus/alerts_test.yml", "grafana/dashboard.json"])
def test_rules_and_dashboard_name_only_metrics_that_exist(path: str):
    used = set(re.findall(r"\bsuite_[a-z_]+", (DEPLOY / path).read_text(encoding="utf-8")))
    assert used and used <= {*names(), *collect_names_in_maintenance()}


def test_every_metric_is_on_the_dashboard():
    dashboard = (DEPLOY / "grafana" / "dashboard.json").read_text(encoding="utf-8")
    families = {re.sub(r"_(bucket|count|sum)$", "", name) for name in names()}
    assert {name for name in families if name not in dashboard} == {"suite_watched_seconds_total"}


def test_the_panels_of_the_dashboard_do_not_overlap():
    panels = json.loads((DEPLOY / "grafana" / "dashboard.json").read_text(encoding="utf-8"))["panels"]
    taken: set[tuple[int, int]] = set()
    for panel in panels:
        place = panel["gridPos"]
        cells = {
            (x, y)
            for x in range(place["x"], place["x"] + place["w"])
            for y in range(place["y"], place["y"] + place["h"])
        }
        assert place["x"] + place["w"] <= 24
        assert not cells & taken
        taken |= cells


def test_the_handbook_says_how_many_series_there_are():
    handbook = (ROOT / "docs" / "alerts.md").read_text(encoding="utf-8")
    assert f"; {len(samples())} series at the most, plus {len(target_samples())} per target" in handbook


def test_every_alert_is_explained_to_those_who_have_to_act():
    alerts = re.findall(r"- alert: (\w+)", (DEPLOY / "prometheus" / "alerts.yml").read_text(encoding="utf-8"))
    handbook = (ROOT / "docs" / "alerts.md").read_text(encoding="utf-8")
    assert alerts and all(f"`{alert}`" in handbook for alert in alerts)
