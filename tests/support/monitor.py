"""The API over a real store, without an HTTP server, and schema validation of its responses."""

import random
from functools import partial
from typing import Any

from flask import Flask
from jsonschema import Draft202012Validator

from comun.access import make_guard
from comun.checks import Check
from comun.config.settings import Settings
from comun.config.targets import NO_TARGETS, Targets
from comun.ids import new_id
from comun.messages import Role, Status
from comun.messaging.bus import Bus
from comun.messaging.queues import RedisQueues
from comun.middleware import protect
from comun.store import heartbeat
from comun.store.outbox import Outbox
from monitor.intake import Intake
from monitor.web import create_app
from observatorio.counters.buffer import Tally
from observatorio.counters.call_center import CounterStore
from observatorio.counters.time_buckets import Count
from observatorio.panel import metrics, snapshot
from observatorio.panel.api import Sources, make_api
from observatorio.panel.openapi import describe_api
from observatorio.panel.panel import Panel
from observatorio.panel.run_process import RunProcess
from observatorio.panel.runs import Runs
from observatorio.panel.runs_api import RunSources, make_runs_api
from observatorio.panel.target_board import TargetBoard
from observatorio.watch.targets.journal import Journal
from tests.support.accepted import AcceptedResults


class Monitor:
    """The API and its collaborators."""

    def __init__(self, url: str, targets: Targets = NO_TARGETS, **values: Any) -> None:
        settings = Settings(broker_url=url, **values)
        bus = Bus(settings, Role.MONITOR)
        self.store, self.figures, self.outbox = bus.store, CounterStore(bus.store), Outbox(bus.store)
        self.tally = Tally(self.figures, targets=targets)
        self.results = AcceptedResults(bus.store, self.tally)
        self.journal = Journal(bus.store)
        self.settings, self.targets = settings, targets
        self.app = self._make_app(settings, bus)

    def _make_app(self, settings: Settings, bus: Bus) -> Flask:
        read = partial(snapshot.read_snapshot, self.store, RedisQueues(self.store))
        intake = Intake(settings, bus, self.outbox, self.tally)
        app = create_app(intake=intake, outbox=self.outbox, results=self.results)
        app.register_blueprint(
            make_api(
                Sources(
                    panel=Panel(read, settings.monitor_target),
                    figures=self.figures,
                    journal=self.journal,
                    outbox=self.outbox,
                    metrics=metrics.build_registry(read, settings.monitor_target),
                    target=settings.monitor_target,
                    board=TargetBoard(self.store, settings, self.targets),
                )
            )
        )
        has_token = bool(settings.monitor_token)
        app.register_blueprint(
            make_runs_api(RunSources(Runs(settings.runs_dir), RunProcess(settings), has_token=has_token))
        )
        protect(
            app,
            refusal=make_guard(token=settings.monitor_token, allow_public=False),
            beat=heartbeat.make_server_callback(self.store, Role.API.id),
        )
        return app

    def end(self, count: int, *, at: float, status: Status = Status.AVAILABLE) -> list[Check]:
        """Accept and end checks requested at `at`."""
        first = int(at * 1e6)
        checks = [
            Check(new_id(first + place, random.getrandbits(62)), status, tuple(range(first + place, first + place + 5)))
            for place in range(count)
        ]
        self.figures.count({int(at): {Count.ACCEPTED: count}}, {"accepted": count})
        if checks:
            self.results.settle(checks)
            self.outbox.finish([check.id for check in checks])
        return checks


def check(component: str, value: object) -> None:
    """Validate a value against a schema of the OpenAPI document."""
    Draft202012Validator({"$ref": f"#/components/schemas/{component}", **describe_api()}).validate(value)
