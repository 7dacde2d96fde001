"""The two properties of `diagnose`, checked on one scenario.

1. Whenever a request is lost, repeated or stuck, `diagnose` had listed a risk that explains it under that fault.
2. Once the printed text is pasted, only the risks that it named remain, and any other harm is a stated limit.
"""

import io
import queue
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import NamedTuple

from celery_proof.diagnosis.inspection import inspect_deployment, read_current_workers
from celery_proof.diagnosis.report import render
from celery_proof.diagnosis.report.patch_text import SENTENCES
from celery_proof.tests.support.delivery.deployment import Deployment, RabbitBroker, RedisBroker
from celery_proof.tests.support.delivery.scenarios import ACCEPTABLE_HOLD, DIMENSIONS, LONG
from comun.config.settings import variable
from experimento.output.terminal import WIDE, make_literal_console
from experimento.system.reading import read_system
from tests.support.rabbitmq import rabbitmq

_OVERRUNS = {
    "long_delay",
    "long_delay_and_wait",
    "long_run",
    "long_wait",
    "unlimited_prefetch",
    "no_heartbeat",
    "starved_acks",
}
_LOSSES = {  # the risks that explain a loss under each fault
    "kill_worker": {"early_ack", "no_ack_emulation"},
    "kill_child": {"not_requeued"},
    "kill_broker": {"no_append_only", "transient", "unconfirmed", "no_ack_emulation"},
    "fill_memory": {"eviction"},
}
_HOLDS = {"held", "never_restored", "rare_sweep"}
_STOPS = {"no_reconnection", "gives_up", "hangs_after_restart", "green_hang", "cannot_cancel"}
_SLACK = LONG + 6  # seconds for a sweep, a reconnection and a run


class Result(NamedTuple):
    scenario: dict
    harms: tuple[set[str], set[str]]  # before and after the advice
    disagreements: list[str]

    def __str__(self):
        unusual = {name: value for name, value in self.scenario.items() if value != DIMENSIONS[name][0]}
        return f"{unusual}: {sorted(self.harms[0])} -> {sorted(self.harms[1])} {'; '.join(self.disagreements)}"


def check_scenarios(scenarios, folder, pythons, *, redis_lanes=4, rabbitmq_lanes=2, report=lambda _result: None):
    """Return each scenario's result. A disagreement must occur twice: a starved worker overruns any short timeout."""
    with ExitStack() as stack:
        servers = queue.SimpleQueue()
        for lane in range(min(rabbitmq_lanes, sum(scenario["broker"] == "rabbitmq" for scenario in scenarios))):
            servers.put(stack.enter_context(rabbitmq(folder / f"rabbitmq-{lane}", "-rabbit channel_tick_interval 500")))

        def check(number, scenario):
            for attempt in range(2):
                (own := folder / f"{number}-{attempt}").mkdir()
                server = servers.get() if scenario["broker"] == "rabbitmq" else None
                try:
                    with closing(RabbitBroker(server, scenario) if server else RedisBroker(own, scenario)) as broker:
                        result = _check(Deployment(own, scenario, pythons[scenario["version"]], broker))
                except AssertionError as exc:
                    result = Result(scenario, (set(), set()), [f"the run failed: {exc}"])
                finally:
                    if server:
                        servers.put(server)
                report(f"{own.name} {result}")
                if not result.disagreements:
                    break
            return result

        lanes = {"redis": redis_lanes, "rabbitmq": rabbitmq_lanes}
        pools = {broker: stack.enter_context(ThreadPoolExecutor(count)) for broker, count in lanes.items()}
        futures = [
            pools[scenario["broker"]].submit(check, number, scenario) for number, scenario in enumerate(scenarios)
        ]
        return [future.result() for future in futures]


def _check(deployment):
    scenario = deployment.scenario
    try:
        deployment.start()
        unused = _diagnose(deployment, "unused")
        before = deployment.run(_choose_patience(unused))
        used = _diagnose(deployment, "used")
        _paste(deployment, used)
        deployment.start()
        advised = _diagnose(deployment, "advised")
        prefixes = {worker.broker_options.get("global_keyprefix", "") for worker in _read(deployment)[1]}
        after = deployment.run(_choose_patience(advised))
    finally:
        deployment.stop()
    limits = _list_codes(used, is_limit=True) | {price.code for price in used.patch.prices}
    blind_spots, all_blind_spots = _list_blind_spots(deployment, before), _list_blind_spots(deployment)
    claims = {
        "from the settings": (before, _list_codes(unused), _list_codes(unused, is_limit=True), all_blind_spots),
        "from the journals": (before, _list_codes(used), _list_codes(used, is_limit=True), blind_spots),
        "after the advice": (after, _list_codes(advised), limits, blind_spots),
    }  # fmt: skip
    disagreements = [f"{when}: {text}" for when, claim in claims.items() for text in _compare(deployment, *claim)]
    if remaining := {
        risk.fact.code for risk in advised.risks if not risk.is_tradeoff and risk.diagnosis not in used.patch.remaining
    }:
        disagreements.append(f"the advice left {sorted(remaining)}")
    if unstated := _list_codes(advised, is_limit=True) - limits:
        disagreements.append(f"the advice did not state {sorted(unstated)}")
    stated_limits = [risk.fact.values["seconds"] for risk in used.risks if risk.fact.code == "time_limit"]
    if before.done and min(stated_limits, default=LONG) < deployment.kind.run:
        disagreements.append("a run outlasted the time limit that was said to interrupt it")
    if prefixes != {scenario.get("global_keyprefix", "")}:
        disagreements.append("the advice dropped the key prefix")
    return Result(scenario, tuple(set(_find_harms(deployment, run)) for run in (before, after)), disagreements)


def _read(deployment):
    system = read_system(deployment.file, variable)
    return system, read_current_workers(system)


def _diagnose(deployment, name):
    report, _deployment = inspect_deployment(*_read(deployment), long_hold=ACCEPTABLE_HOLD)
    screen = make_literal_console(file=io.StringIO(), width=WIDE)
    render.print_text(screen, report, None)
    (deployment.folder / f"{name}.txt").write_text(screen.file.getvalue(), "utf-8")
    return report


def _paste(deployment, report):
    """Do what the printed diagnosis says, with the very text that follows each instruction."""
    printed = (deployment.folder / "used.txt").read_text("utf-8")
    for snippet in report.patch.snippets:
        place, instruction = snippet.place, render.format_setting(snippet.place, SENTENCES)
        text = printed.split(f"{instruction}\n\n")[1].split("\n\n")[0]
        if place.code in ("in_module", "in_app_module"):
            path = deployment.folder / f"{place.values['module'].replace('.', '/')}.py"
            path.write_text(f"{path.read_text()}\n{text}\n")
        elif place.code == "in_experiment":
            deployment.file.write_text(re.sub(r"\nconsumer_timeout.*", "", deployment.file.read_text()) + f"\n{text}")
        elif place.code == "in_shell":
            deployment.commands.append(text)
        else:
            assert place.code in ("in_redis", "in_rabbitmq"), instruction
            deployment.broker.configure(text)


def _list_codes(report, *, is_limit=False):
    return {risk.fact.code for risk in report.risks if risk.is_tradeoff == is_limit}


def _choose_patience(report):
    """Return the seconds after which a message is stuck: longer than any hold that the report calls a mere limit."""
    holds = [risk.fact.values["timeout"] for risk in report.risks if risk.fact.code == "held" and risk.is_tradeoff]
    return max([ACCEPTABLE_HOLD, *holds]) + _SLACK


def _list_blind_spots(deployment, history=None):
    """Return the limits that may excuse an overrun, because nothing could tell `diagnose` the ETA or the run time."""
    spots = {"eta"} if deployment.kind.countdown and not (history and history.starts) else set()
    is_measured = deployment.scenario["declares_longest"] or (history and history.done)
    return spots if is_measured else spots | {"unlimited_run", "no_heartbeat"}


def _find_harms(deployment, outcome):
    """Return the requests with each kind of harm. `rerun` is one more run of a request that the fault interrupted."""
    harms = {}
    for request in outcome.accepted:
        extra = outcome.starts[request] - deployment.kind.attempts
        if extra > 0 or outcome.done[request] > 1:
            is_rerun = request in outcome.interrupted and extra <= deployment.kind.attempts
            harms.setdefault("rerun" if is_rerun else "repeated", []).append(request)
        if not outcome.done[request]:
            is_cut = deployment.scenario["kind"] == "timing_out" and outcome.starts[request]
            harms.setdefault("timed_out" if is_cut else "stuck" if outcome.is_stuck else "lost", []).append(request)
    return harms


def _compare(deployment, outcome, risks, limits, blind_spots):
    """Yield each harm that these risks and limits do not explain, and each claim that the rows refute."""
    scenario, harms = deployment.scenario, _find_harms(deployment, outcome)
    fault, is_rabbitmq = scenario["fault"], scenario["broker"] == "rabbitmq"
    overruns = (risks & _OVERRUNS) | (limits & blind_spots)
    losses = risks & (_LOSSES.get(fault, set()) | ({"blind_deduplication"} if fault != "none" or overruns else set()))
    if fault == "stop_worker" and scenario["pool"] == "solo":  # SIGTERM may interrupt its task
        losses |= risks & {"early_ack"}
    if fault == "kill_child" and scenario["kind"] == "backoff":  # its second attempt is its last
        losses |= limits & {"last_retry"}
    is_crash = fault in ("kill_worker", "kill_broker")
    if is_crash and len(harms.get("lost", ())) == 1:
        losses |= limits & {"pop_gap"}
    stops = (risks & _HOLDS if is_crash else set()) | (risks & _STOPS if fault == "kill_broker" else set())
    stops |= overruns if is_rabbitmq else set()  # its timeout ends the worker
    loops = risks & {"timeout_loop"} if scenario["kind"] == "timing_out" else set()
    explanations = {
        "repeated": overruns | loops,
        "rerun": overruns | loops | (limits & {"rerun"}),
        "lost": losses | (overruns if is_rabbitmq else set()),
        "stuck": stops | loops,
        "timed_out": losses | stops | ((risks | limits) & {"time_limit"}),
    }
    yield from (f"{harm} {requests} is unexplained" for harm, requests in harms.items() if not explanations[harm])
