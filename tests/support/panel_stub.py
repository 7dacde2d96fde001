"""A stand-in for the monitor behind the panel: the real page and files, a scripted state, a scripted check.

The tests run it inside their process; `python -m tests.support.panel_stub PORT` serves it to look at.
"""

import json
import random
import sys
import threading
import time
from pathlib import Path
from typing import Any

from flask import Flask, Response, jsonify, request
from werkzeug.serving import BaseWSGIServer, make_server

from comun.causes import SIMULATED, Cause, Code
from comun.i18n.language import _, current, use_language
from comun.ids import new_id
from comun.messages import Hop, Status
from comun.middleware import wrap_wsgi
from observatorio.panel import badges, pages
from observatorio.panel.panel_state import STATIONS
from observatorio.panel.run_process import BUSY
from observatorio.watch.targets.events import describe_event, make_event

PANEL = Path(__file__).resolve().parents[2] / "observatorio" / "panel"
MEDIANS = (0.8, 1.2, 1.4, 1.3, 1.9, 2.3)  # of the stations, in ms
HTTP_500 = Cause(Code.STATUS, "HTTP 500")


def ratio(good: int, total: int, low: float, high: float) -> dict[str, Any]:
    return {"good": good, "total": total, "ratio": good / total, "low": low, "high": high}


def window(name: str, total: int, reported: float, unknown: int = 0) -> dict[str, Any]:
    good = round(total * reported)
    return {
        "window": name,
        "service": ratio(total, total, 1 - 4 / total, 1.0),
        "reported": ratio(good, total, reported - 1.9 / total**0.5, min(1.0, reported + 1.5 / total**0.5)),
        "unknown_seconds": unknown,
    }


def make_check(now: float, rng: random.Random, status: str = "available", target: str = "default") -> dict[str, Any]:
    """One check that ended just now, with a plausible trail."""
    first = int(now * 1_000_000)
    hops = [now]
    for mean in (1.2, 1.4, 1.3, 1.9):
        hops.append(hops[-1] + mean * rng.uniform(0.6, 1.8) / 1000)
    cause = SIMULATED if target == "default" else HTTP_500
    check = {
        "target": target,
        "cause": cause if status == "unavailable" else None,
        "id": new_id(first, rng.getrandbits(62)),
        "status": status,
        "late": False,
        "requested": now,
        "total_ms": (hops[-1] - hops[0]) * 1000,
        "hops": hops,
    }
    return {**check, "lines": log_lines(check)}


def make_incident(target: str, first: float, lasted: float | None, cause: Cause | None = HTTP_500) -> dict[str, Any]:
    """Return an incident that was detected after 4 s. It is open if `lasted` is None."""
    recovered = lasted and first + lasted
    return {
        **{"target": target, "status": "unavailable", "cause": cause, "first_failure": first, "detected": first + 4},
        **{"recovered": recovered, "closed": recovered, "duration": lasted, "unobserved": None},
    }


def make_target(name: str, now: float, **changes: Any) -> dict[str, Any]:
    """Return a row of /api/targets for an available target."""
    is_default = name == "default"
    return {
        **{"name": name, "default": is_default, "kind": "http", "period": None, "interval": None if is_default else 2},
        "address": None if is_default else f"http://{name}.internal:8080/health",
        **{"state": "up", "since": now - 254, "checked": now - 1, "stale": False, "failing": 0, "threshold": 3},
        **{"cause": None, "failed": None, "latency_ms": 12.3, "incident": None},
        **{"availability": 0.8999 if is_default else 1.0, "recent": ("1111011111" if is_default else "1" * 10) * 3},
        **changes,
    }


def make_down(name: str, now: float, cause: Cause = HTTP_500) -> dict[str, Any]:
    """Return a row of /api/targets for a target with an open incident."""
    down = {"state": "down", "since": now - 24, "failing": 12, "availability": 0.9712, "recent": "1" * 18 + "0" * 12}
    return make_target(name, now, cause=cause, incident=make_incident(name, now - 24, None, cause), **down)


def as_json(value: Any) -> Response:
    """Serialise a body, with its causes in the request's language."""
    return Response(json.dumps(value, default=Cause.as_json), mimetype="application/json")


def log_lines(check: dict[str, Any]) -> list[str]:
    """The lines that a check leaves in logs.txt."""
    status = Status[check["status"].upper()]
    times = [time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(t)) + f".{int(t % 1 * 1e6):06d}" for t in check["hops"]]
    return [f"[{t}] - {hop.component} - {hop.message(status)}" for t, hop in zip(times, Hop, strict=False)]


def scripted_state(now: float, seed: int = 7) -> dict[str, Any]:
    """A whole state as /api/state answers it: a quiet quarter of an hour with one fault and one restart."""
    rng = random.Random(seed)
    start = int(now) - 299
    answers = [0 if 130 <= n < 139 else rng.randint(8, 14) for n in range(300)]
    unavailable = [sum(rng.random() < 0.1 for _ in range(n)) for n in answers]
    checks = [
        make_check(now - 0.09 * (n + 1), rng, "available" if rng.random() < 0.9 else "unavailable") for n in range(20)
    ]
    return {
        "now": now,
        "version": 1,
        "broker": {"ok": True},
        "deadline": 30.0,
        "receptor": {
            "status": "available",
            "since": now - 254,
            "answered": now - 1,
            "setting": 0.9,
            "model": "bernoulli?p=0.9&seed=0",
        },
        "requirement": {
            "metric": "service",
            "target": 0.99,
            "window": "1h",
            "verdict": "met",
            "total": 38_410,
            "least": 1663,
        },
        "windows": [
            window("1m", 655, 0.908),
            window("5m", 3212, 0.897),
            window("1h", 38_410, 0.9011),
            window("24h", 412_733, 0.8999, unknown=5_400),
        ],
        "timeline": {
            "start": start,
            "step": 1,
            "available": [a - u for a, u in zip(answers, unavailable, strict=True)],
            "unavailable": unavailable,
            "unanswered": [3 if n == 139 else 0 for n in range(300)],
            "refused": [9 if 131 <= n < 138 else 0 for n in range(300)],
            "overloaded": [0] * 300,
            "unconfirmed": [8 if 131 <= n < 138 else 0 for n in range(300)],
        },
        "events": [
            make_event(now - 161, "restart", role="platform", how="señal SIGKILL"),
            make_event(now - 169, "fault", lasted=8.0),
            make_event(now - 254, "flip", before="unanswered", after="available"),
        ],
        "stations": [
            {
                "id": station.id,
                "hop": station.hop,
                "state": "up",
                "workers": 2 if station.queue is None else 1,
                "queue": station.queue,
                "depth": 0 if station.queue else None,
                "oldest_ms": None,
                "wrong_workers": [],
                "supervised": True,
                "median_ms": median if station.hop and station.hop > 1 else None,
                "p95_ms": median * 2.4 if station.hop and station.hop > 1 else None,
                "p99_ms": median * 9.1 if station.hop and station.hop > 1 else None,
            }
            for station, median in zip(STATIONS, MEDIANS, strict=True)
        ],
        "problems": [],
        "services": [],
        "outbox": {"size": 0, "oldest_ms": None},
        "dead_letters": 0,
        "failing": [],
        "refused": [],
        "unreadable": [],
        "resent": 0,
        "checks": checks,
        "logs": [line for check in reversed(checks[:4]) for line in log_lines(check)],
    }


def scripted_budget(now: float) -> dict[str, Any]:
    """Return a /api/budget response: the weekly budget runs out, the monthly one lasts."""
    week = {"window": "7d", "total": 2_889_131, "allowed": 28_891.31, "spent": 21_402, "unknown_seconds": 5_400}
    month = {"window": "30d", "total": 12_381_990, "allowed": 123_819.9, "spent": 31_077, "unknown_seconds": 5_400}
    rate = {"total": 103_183, "rate": 1.8, "low": 1.4, "high": 2.3}
    return {
        "target": 0.99,
        "burn_rates": [{"window": name, **rate} for name in ("1h", "6h")],
        "windows": [
            {**week, "outlook": "runs_out", "runs_out": [now + 1.2 * 86_400, now + 4.1 * 86_400]},
            {**month, "outlook": "lasts", "runs_out": None},
        ],
    }


def scripted_runs(now: float) -> list[dict[str, Any]]:
    """Return a /api/runs list with every verdict, an interrupted run and an unjudged run."""
    verdicts = [
        ("panel", "met"),
        ("carga", "inconclusive"),
        ("pico", "not_met"),
        ("reinicio", "broken"),
        ("rota", None),
    ]
    return [
        {
            "name": time.strftime("%Y%m%d-%H%M%S-", time.localtime(now - 4_000 * (n + 1))) + name,
            "started": now - 4_000 * (n + 1) if verdict else None,
            "seconds": 14.2 if verdict else None,
            "verdict": verdict,
            "interrupted": name == "carga",
            "acceptance_only": False,
            "asked": {"threads": 100, "requests": 10, "rate": None, "duration": None},
            "service": ratio(1000 - 7 * n, 1000, 0.9963 - 0.007 * n, 1.0 - 0.004 * n),
            "report": verdict is not None,
            **{"kind": "load", "system": None, "faults": []},
            "requirements": [
                {"text": "service>=99%", "kind": "share", "verdict": "met", "observed": 1 - 0.001 * n},
                {"text": "p99<500ms", "kind": "time", "verdict": verdict, "observed": 212_000 * (n + 1)},
            ]
            if verdict
            else [],
        }
        for n, (name, verdict) in enumerate(verdicts)
    ]


def make_fault_run(now: float) -> dict[str, Any]:
    """Return a fault run as /api/runs lists it."""
    detection = {"text": "detection_p95<5s", "kind": "time", "verdict": "not_met", "observed": 7_200_000}
    return {
        **scripted_runs(now)[0],
        **{"name": "20261126-120000-fallos", "kind": "faults", "verdict": "not_met", "requirements": []},
        "faults": [{"name": "replica-kill", "verdict": "not_met", "requirements": [detection]}],
    }


def make_current(threads: int = 100, requests: int = 10, name: str = "panel") -> dict[str, Any]:
    """Return a run in progress, as /api/runs reports it."""
    return {
        "id": "5f0c",
        **{"started": time.time(), "threads": threads, "requests": requests, "name": name},
        **{"stage": "loading", "planned": threads * requests, "done": threads * requests // 3},
        **{"stopping": False, "folder": None, "judged": False, "said": ""},
    }


class PanelStub:
    """A server that can be stopped and started again on the same port; tests change `state` and `answer`."""

    def __init__(self, port: int = 0) -> None:
        self.rng = random.Random(1)
        self.state = scripted_state(time.time())
        self.targets = [make_target("default", time.time())]
        self.about_targets: dict[str, Any] = {}  # further keys of `targets` in the state
        self.incidents: list[dict[str, Any]] = []  # closed ones; the open ones are in `targets`
        self.version = 0
        self.answer = "available"  # status of the next check, or "refused"
        self.waits = 0  # number of polls for which the next check stays in flight
        self.not_modified = 0  # polls answered with 304
        self.polls = 0
        self.budget = scripted_budget(time.time())
        self.runs = scripted_runs(time.time())
        self.current: dict[str, Any] | None = None
        self.refusal: str | None = None
        self.orders: list[Any] = []  # bodies of the page's start requests
        self.stopped: list[str] = []
        self.port = port
        self._server: BaseWSGIServer | None = None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/"

    def start(self) -> None:
        self._server = make_server("127.0.0.1", self.port, self.make_app(), threaded=True)
        self.port = self._server.server_port
        threading.Thread(target=self._server.serve_forever, kwargs={"poll_interval": 0.05}, daemon=True).start()

    def stop(self) -> None:
        if self._server is not None:
            self._server.shutdown()
            self._server.server_close()
            self._server = None

    def change(self, **parts: Any) -> None:
        """Replace parts of the state; the next poll sees them."""
        self.state = {**self.state, **parts, "now": time.time()}
        self.version += 1

    def watch(self, *targets: dict[str, Any]) -> None:
        """Replace the named targets."""
        self.targets = [*targets, self.targets[-1]]
        self.change()

    def change_receptor(self, status: str | None, **changes: Any) -> None:
        """Change the call center's state in both places where the state has it."""
        state = {"available": "up", None: "unknown"}.get(status, "down")
        receptor = {**self.state["receptor"], "status": status, **changes}
        self.targets[-1] |= {"state": state, "since": receptor["since"], "checked": receptor["answered"]}
        self.change(receptor=receptor)

    def make_app(self) -> Flask:
        app = Flask("panel_stub", template_folder=str(PANEL / "templates"), static_folder=str(PANEL / "static"))
        app.wsgi_app = wrap_wsgi(app.wsgi_app, beat=lambda _: None)  # type: ignore[method-assign, assignment]
        app.get("/")(pages.render_panel)
        app.get("/api/state")(self._state)
        app.get("/api/targets")(self._targets)
        app.get("/api/targets/<name>")(self._target)
        app.get("/api/incidents", endpoint="incidents")(lambda: jsonify(reliability=self._reliability()))
        badge = badges.render_svg("24h", 0.97, "not_met")
        app.get("/badge/availability.svg", endpoint="badge")(lambda: Response(badge, mimetype="image/svg+xml"))
        app.get("/api/history")(self._history)
        app.get("/api/budget", endpoint="budget")(lambda: jsonify(self.budget))
        app.get("/api/runs", endpoint="runs")(
            lambda: jsonify(runs=self.runs, current=self.current, refusal=self.refusal)
        )
        app.post("/api/runs")(self._start)
        app.post("/api/runs/<run_id>/stop")(self._stop)
        app.get("/api/comparison")(self._compare)
        app.get("/status")(self._status)
        app.get("/status/<check_id>")(self._one)
        return app

    def _state(self) -> Response:
        self.polls += 1
        version = self.version  # read before the state, so the next poll sees a concurrent change
        titles = {station.id: station.title for station in STATIONS}
        stations = [{**each, "title": titles[each["id"]]} for each in self.state["stations"]]
        events = [{**each, "text": describe_event(each)} for each in self.state["events"]]
        incidents = self._incidents()
        state = {**self.state, "stations": stations, "events": events}
        state["targets"] = {**self._totals(), "items": self._ordered()[:50], **self.about_targets}
        fresh = [row["state"] for row in self.targets if not row["stale"]]
        state["targets"]["fresh"] = {name: fresh.count(name) for name in ("up", "down", "unknown")}
        state["incidents"] = {"open": sum(each["recovered"] is None for each in incidents), "items": incidents[:20]}
        response = as_json(state)
        response.set_etag(f"{version}{current()}")
        response.make_conditional(request)
        self.not_modified += response.status_code == 304
        return response

    def _ordered(self) -> list[dict[str, Any]]:
        return sorted(self.targets, key=lambda row: row["state"] != "down")

    def _totals(self) -> dict[str, int]:
        states = [row["state"] for row in self.targets]
        stale = sum(row["stale"] for row in self.targets)
        return {
            "total": len(states),
            "stale": stale,
            **{name: states.count(name) for name in ("up", "down", "unknown")},
        }

    def _incidents(self, target: str | None = None) -> list[dict[str, Any]]:
        incidents = [*(row["incident"] for row in self.targets if row["incident"]), *self.incidents]
        return [incident for incident in incidents if target in (None, incident["target"])]

    def _reliability(self) -> dict[str, Any]:
        incidents = len(self._incidents(request.args["target"]))
        return {"incidents": incidents, "mttr": 20.0, "repairs": 1, "mtbf": None, "intervals": 0}

    def _targets(self) -> Response:
        text, state, offset = request.args.get("q", ""), request.args.get("state"), int(request.args["offset"])
        rows = [row for row in self._ordered() if text in row["name"] and state in (None, row["state"])]
        return as_json({**self._totals(), "matched": len(rows), "items": rows[offset:][: int(request.args["limit"])]})

    def _target(self, name: str) -> Response | tuple[Response, int]:
        row = next((row for row in self.targets if row["name"] == name), None)
        if row is None:
            return jsonify(title="Not Found", detail="No existe ese destino."), 404
        windows = [window(span, 1_800, 0.97) for span in ("1h", "24h", "7d", "30d")]
        return as_json({**row, "windows": windows, "incidents": self._incidents(name), "checks": self.state["checks"]})

    def _history(self) -> Response:
        step, points = {"5m": (1, 300), "1h": (10, 360), "24h": (300, 288), "7d": (3_600, 168), "30d": (10_800, 240)}[
            request.args["window"]
        ]
        now, rng = int(time.time()), random.Random(3)
        start = (now - step * points) // step * step
        counts = [rng.randint(80, 140) * (n % 90 > 40) for n in range(points)]
        return jsonify(
            step=step,
            points=[
                {"at": start + n * step, "available": count, "unavailable": count // 9, "unanswered": 0}
                | {"refused": count * (n == 50), "overloaded": count * (n == 50), "unconfirmed": 0}
                for n, count in enumerate(counts)
            ],
            latency_ms={"p50": 7.1, "p90": 11.0, "p95": 16.4, "p99": 212.0},
            events=[
                {**event, "at": event["at"] - ago, "text": describe_event(event)}
                for ago in ((0,) if step == 1 else (0, step * 120))
                for event in self.state["events"]
            ],
        )

    def _start(self) -> Response:
        self.orders.append(request.get_json())
        if self.current is not None and self.current["stage"] != "ended":
            response = jsonify(title="Conflict", detail=_(BUSY))
            response.status_code = 409
            return response
        self.current = make_current(**self.orders[-1])
        return jsonify(id=self.current["id"])

    def _stop(self, run_id: str) -> Response:
        self.stopped.append(run_id)
        self.current = {**(self.current or {}), "stopping": True}
        return jsonify(id=run_id)

    def _compare(self) -> Response:
        one, other = request.args["a"], request.args["b"]
        if request.args["anyway"] == "0" and one.endswith("pico"):
            return jsonify(exit=4, warnings=[f"No llevaron la misma carga: {one}, {other}."], figures=[])
        service = {"subject": "service", "rank": None, "title": "Disponibilidad del servicio", "before": 1, "after": 1}
        service |= {"low": -0.004, "high": 0.004}
        times = [
            {"subject": "end_to_end", "rank": rank, "title": f"De extremo a extremo, {rank}"}
            | {"before": before, "after": after, "change": change}
            for rank, before, after, change in (
                ("p50", 7_100, 7_300, "none"),
                ("p95", 16_400, 92_000, "shifted"),
                ("p99", 212_000, None, "unknown"),
            )
        ]
        figures = [{**service, "change": "none"}, *times]
        return jsonify(exit=2, warnings=[], figures=figures, conclusion="B es más lento: p95", scope="…")

    def _status(self) -> Response:
        if self.answer == "refused":
            response = jsonify(title="Service Unavailable", detail="el broker no responde: TimeoutError")
            response.status_code = 503
            response.headers["Retry-After"] = "2"
            return response
        check = make_check(time.time(), self.rng, self.answer, request.args.get("target", "default"))
        self.change(checks=[check, *self.state["checks"][:19]], logs=[*self.state["logs"], *log_lines(check)][-20:])
        return self._one(check["id"])

    def _one(self, check_id: str) -> Response:
        if self.waits:
            self.waits -= 1
            response = jsonify(id=check_id, status="in_flight", text="En curso")
            response.status_code = 202
            return response
        check = next(check for check in self.state["checks"] if check["id"] == check_id)
        hops = {
            hop.name.lower(): time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(t)) + f".{int(t % 1 * 1e6):06d}Z"
            for hop, t in zip(Hop, check["hops"], strict=False)
        }
        with use_language("es"):
            return as_json({**check, "text": Status[check["status"].upper()].text, "hops": hops, "written": True})


def main() -> None:
    """Serve a state that moves: a few checks a second, until Ctrl-C."""
    stub = PanelStub(int(sys.argv[1]) if len(sys.argv) > 1 else 0)
    stub.start()
    sys.stdout.write(f"{stub.url}\n")
    sys.stdout.flush()
    while True:
        time.sleep(1)
        stub.change(**{key: value for key, value in scripted_state(time.time()).items() if key != "now"})


if __name__ == "__main__":
    main()
