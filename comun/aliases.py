"""Keep released import paths working after modules move.

An old path yields the same module object as the new one, and `python -m OLD_PATH` runs it. Project code uses the new
paths only. This module runs on old Pythons too, because importing `comun` loads it.
"""

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import ModuleType
from typing import Any

MOVED = {
    # Paths of version 1.0
    "experimento.judgement.run_folder": "experimento.runs.run_folder",
    "experimento.workload.descriptors": "experimento.supervision.descriptors",
    "experimento.workload.interrupt": "experimento.interrupt",
    "experimento.workload.latency": "experimento.runs.latency",
    "experimento.workload.progress": "experimento.progress",
    "experimento.workload.records": "experimento.runs.records",
    "experimento.workload.trails": "experimento.runs.trails",
    "monitor.aggregate": "monitor.observability.batch_counters",
    "monitor.alerts": "monitor.observability.alerts",
    "monitor.api": "monitor.dashboard.api",
    "monitor.availability": "monitor.dashboard.availability",
    "monitor.badges": "monitor.dashboard.badges",
    "monitor.buckets": "monitor.observability.time_buckets",
    "monitor.figures": "monitor.observability.counter_store",
    "monitor.history": "monitor.dashboard.history",
    "monitor.journal": "monitor.observability.journal",
    "monitor.latency": "monitor.observability.histogram_bins",
    "monitor.metrics": "monitor.dashboard.metrics",
    "monitor.notify": "monitor.observability.notify",
    "monitor.observations": "monitor.observability.worker_restarts",
    "monitor.openapi": "monitor.dashboard.openapi",
    "monitor.panel": "monitor.dashboard.panel",
    "monitor.query": "monitor.dashboard.query",
    "monitor.schedule": "monitor.observability.schedule",
    "monitor.schemas": "monitor.dashboard.schemas",
    "monitor.security": "monitor.middleware",
    "monitor.state": "monitor.dashboard.panel_state",
    "monitor.tally": "monitor.observability.count_buffer",
    "monitor.telemetry": "monitor.observability.telemetry",
    "monitor.watch": "monitor.observability.watcher",
    # Paths of version 1.1
    "comun.addresses": "comun.config.addresses",
    "comun.bus": "comun.messaging.bus",
    "comun.celery_app": "comun.messaging.celery_app",
    "comun.dead_letters": "comun.messaging.dead_letters",
    "comun.durations": "comun.config.durations",
    "comun.entries": "comun.store.entries",
    "comun.envelope": "comun.messaging.envelope",
    "comun.evidence": "comun.stats.sequential",
    "comun.figures": "comun.i18n.figures",
    "comun.heartbeat": "comun.store.heartbeat",
    "comun.intervals": "comun.stats.intervals",
    "comun.language": "comun.i18n.language",
    "comun.loop": "comun.store.retry",
    "comun.outbox": "comun.store.outbox",
    "comun.parsers": "comun.config.parsers",
    "comun.queues": "comun.messaging.queues",
    "comun.rabbitmq": "comun.messaging.rabbitmq",
    "comun.receptor_choice": "comun.store.receptor_choice",
    "comun.receptor_model": "comun.config.receptor_model",
    "comun.remote": "comun.messaging.remote_control",
    "comun.script": "comun.store.script",
    "comun.sentinel": "comun.store.sentinel",
    "comun.settings": "comun.config.settings",
    "comun.transport": "comun.messaging.redis_transport",
    "comun.under_way": "comun.messaging.delayed_hops",
    "experimento.account.broker": "experimento.account.brokers.snapshot",
    "experimento.account.look": "experimento.account.collect",
    "experimento.account.page": "experimento.account.html",
    "experimento.account.picture": "experimento.account.diagram",
    "experimento.account.told": "experimento.account.render",
    "experimento.faults.cli_faults": "experimento.cli.faults",
    "experimento.faults.link": "experimento.faults.proxy",
    "experimento.faults.marks": "experimento.faults.events",
    "experimento.faults.places": "experimento.faults.sandbox",
    "experimento.faults.play": "experimento.faults.runner",
    "experimento.faults.table": "experimento.faults.report",
    "experimento.ids_file": "experimento.cli.options.ids",
    "experimento.judgement.cli_compare": "experimento.cli.compare",
    "experimento.judgement.cli_report": "experimento.cli.report",
    "experimento.judgement.comparability": "experimento.comparison.comparability",
    "experimento.judgement.compare_folder": "experimento.comparison.folder",
    "experimento.judgement.comparison": "experimento.comparison.two_runs",
    "experimento.judgement.comparison_report": "experimento.comparison.report",
    "experimento.judgement.faults": "experimento.reports.run_events",
    "experimento.judgement.history": "experimento.comparison.history",
    "experimento.judgement.history_report": "experimento.comparison.history_report",
    "experimento.judgement.intervals": "experimento.stats.intervals",
    "experimento.judgement.judge_folder": "experimento.reports.judge_folder",
    "experimento.judgement.made_with": "experimento.reports.provenance",
    "experimento.judgement.options": "experimento.cli.options.requirements",
    "experimento.judgement.outage": "experimento.stats.outage",
    "experimento.judgement.planning": "experimento.stats.planning",
    "experimento.judgement.repetition": "experimento.comparison.repetition",
    "experimento.judgement.report": "experimento.reports.formats",
    "experimento.judgement.report_html": "experimento.reports.html",
    "experimento.judgement.report_junit": "experimento.reports.junit",
    "experimento.judgement.report_text": "experimento.reports.text",
    "experimento.judgement.sequential": "experimento.stats.sequential",
    "experimento.judgement.several": "experimento.stats.multiple_testing",
    "experimento.judgement.verdict": "experimento.stats.verdict",
    "experimento.quantities": "experimento.cli.options.quantities",
    "experimento.reconciliation.cli_dead_letters": "experimento.cli.dead_letters",
    "experimento.reconciliation.cli_verify": "experimento.cli.verify",
    "experimento.retold": "experimento.runs.legacy_messages",
    "experimento.supervision.claims": "experimento.supervision.startup_checks",
    "experimento.supervision.cli_broker": "experimento.cli.broker",
    "experimento.supervision.cli_receptor": "experimento.cli.receptor",
    "experimento.supervision.cli_restart": "experimento.cli.restart",
    "experimento.supervision.cli_status": "experimento.cli.status",
    "experimento.supervision.cli_up": "experimento.cli.up",
    "experimento.supervision.ends": "experimento.supervision.exit_events",
    "experimento.supervision.found": "experimento.supervision.external_workers",
    "experimento.supervision.nursery": "experimento.supervision.forkserver",
    "experimento.supervision.outlet": "experimento.supervision.background_writer",
    "experimento.supervision.surroundings": "experimento.supervision.provenance",
    "experimento.supervision.undo": "experimento.supervision.rollback",
    "experimento.system.cli_account": "experimento.cli.account",
    "experimento.system.cli_init": "experimento.cli.init",
    "experimento.system.first_file": "experimento.system.scaffold",
    "experimento.system.grammar": "experimento.system.schema",
    "experimento.system.option": "experimento.cli.options.system",
    "experimento.workload.attack": "experimento.workload.execution",
    "experimento.workload.capacity": "experimento.capacity.search",
    "experimento.workload.capacity_report": "experimento.capacity.report",
    "experimento.workload.cli_capacity": "experimento.cli.capacity",
    "experimento.workload.cli_check": "experimento.cli.check",
    "experimento.workload.cli_load": "experimento.cli.load",
    "experimento.workload.cli_plan": "experimento.cli.plan",
    "experimento.workload.http_line": "experimento.workload.transports.http",
    "experimento.workload.options": "experimento.cli.options.common",
    "experimento.workload.other_lines": "experimento.workload.transports.command_and_task",
    "experimento.workload.probing": "experimento.capacity.probing",
    "experimento.workload.reach": "experimento.workload.reachability",
    "experimento.workload.scalability": "experimento.capacity.scalability",
    "monitor.door": "monitor.middleware",
    "monitor.front": "monitor.serving.asgi",
    "monitor.showing": "monitor.dashboard",
    "monitor.showing.api": "monitor.dashboard.api",
    "monitor.showing.availability": "monitor.dashboard.availability",
    "monitor.showing.badges": "monitor.dashboard.badges",
    "monitor.showing.budget": "monitor.dashboard.budget",
    "monitor.showing.history": "monitor.dashboard.history",
    "monitor.showing.metrics": "monitor.dashboard.metrics",
    "monitor.showing.openapi": "monitor.dashboard.openapi",
    "monitor.showing.pages": "monitor.dashboard.pages",
    "monitor.showing.panel": "monitor.dashboard.panel",
    "monitor.showing.panel_state": "monitor.dashboard.panel_state",
    "monitor.showing.query": "monitor.dashboard.query",
    "monitor.showing.run_process": "monitor.dashboard.run_process",
    "monitor.showing.runs": "monitor.dashboard.runs",
    "monitor.showing.runs_api": "monitor.dashboard.runs_api",
    "monitor.showing.schemas": "monitor.dashboard.schemas",
    "monitor.showing.snapshot": "monitor.dashboard.snapshot",
    "monitor.watching": "monitor.observability",
    "monitor.watching.alerts": "monitor.observability.alerts",
    "monitor.watching.batch_counters": "monitor.observability.batch_counters",
    "monitor.watching.count_buffer": "monitor.observability.count_buffer",
    "monitor.watching.counter_store": "monitor.observability.counter_store",
    "monitor.watching.events": "monitor.observability.events",
    "monitor.watching.histogram_bins": "monitor.observability.histogram_bins",
    "monitor.watching.journal": "monitor.observability.journal",
    "monitor.watching.latency_sketch": "monitor.observability.latency_sketch",
    "monitor.watching.notify": "monitor.observability.notify",
    "monitor.watching.schedule": "monitor.observability.schedule",
    "monitor.watching.telemetry": "monitor.observability.telemetry",
    "monitor.watching.time_buckets": "monitor.observability.time_buckets",
    "monitor.watching.watcher": "monitor.observability.watcher",
    "monitor.watching.worker_restarts": "monitor.observability.worker_restarts",
}


class _AliasImporter:
    """Finder and loader of the paths in MOVED."""

    def find_spec(
        self, name: str, _path: "Sequence[str] | None" = None, _target: "ModuleType | None" = None
    ) -> "ModuleSpec | None":
        if name not in MOVED:
            return None
        return ModuleSpec(name, self, origin=_new_spec(name).origin)  # type: ignore[arg-type]

    def create_module(self, _spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        """Replace the placeholder: the import system returns the module that it finds in `sys.modules`."""
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])

    def get_code(self, name: str) -> Any:
        """Return the new module's code, for `python -m`."""
        return _new_spec(name).loader.get_code(MOVED[name])


def _new_spec(old_name: str) -> Any:
    return find_spec(MOVED[old_name])


def install() -> None:
    """Put the importer first: the path finder would load a second copy of a module in a renamed package."""
    sys.meta_path.insert(0, _AliasImporter())
