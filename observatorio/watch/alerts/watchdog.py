"""Alert when the monitoring stops, and ping a URL while it works. Neither goes through the broker.

The watchdog runs in the supervisor of the monitor worker or, if there is none, in that worker.
"""

import hashlib
import http.client
import json
import logging
import math
import os
import socket
import time
import urllib.error
import urllib.request
import uuid
from base64 import b64encode
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from itertools import filterfalse
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from comun import files, store
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.i18n.language import _
from comun.messages import Role
from comun.store import entries, heartbeat, monitoring
from comun.store.retry import Loop
from comun.tls import make_alert_context
from observatorio.watch.alerts import channels
from observatorio.watch.alerts.failures import describe
from observatorio.watch.alerts.outlet import Outlet, name_backlog_file
from observatorio.watch.alerts.refusal import RefusalJudge
from observatorio.watch.alerts.stoppage import Facts, Stoppage, StoppageJudge, build_alert
from observatorio.watch.alerts.wording import FAILED_START, STOPPAGES

TICK = 1.0  # seconds between polls
LEASE = 5  # seconds after which another watchdog takes over
TOUCH = 5.0  # seconds between updates of the state file's time
INFORMED_SUFFIX = ".informed"  # of the file beside the state file
log = logging.getLogger(__name__)


class Watchdog:
    """Polls the store from a thread. Of several watchdogs, only the last that held the lease sends alerts."""

    def __init__(
        self,
        settings: Settings,
        deliveries: Mapping[str, channels.Deliver],
        check_broker: Callable[[], object],
        state_file: Path | None = None,
        *,
        is_supervisor: bool = True,
        refusals: RefusalJudge | None = None,
    ) -> None:
        """`check_broker` raises StoreUnavailable. `state_file` carries an open alert, or a crash, to the next start.

        Workers may share that file, and their end is no crash of the suite: they pass `is_supervisor=False`.
        """
        self._settings = settings
        self._client = store.connect(settings.store)
        self._check_broker = check_broker
        self._state_file = state_file
        self._is_supervisor = is_supervisor
        self._saved: Stoppage | None = None  # in the state file, until every channel's backlog has its recovery
        self._name = f"{socket.gethostname()}:{state_file}" if state_file and is_supervisor else uuid.uuid4().hex
        self._say: Callable[[str], object] = partial(log.warning, "%s")
        self._outlets = [
            Outlet(name, deliver, self._client, state_file and name_backlog_file(state_file, name), self._report)
            for name, deliver in deliveries.items()
        ]
        self._informed: list[str] | None = None  # the channels that have every alert, as last saved
        self._judge = StoppageJudge(settings.alert_stopped_after, settings.alert_reminder, time.monotonic())
        self._refusals = refusals or RefusalJudge()
        self._holds_lease = self._is_sender = self._is_refusal_sender = True
        self._pinged_at = self._touched_at = -math.inf  # monotonic seconds
        self._ping_failure = ""
        self._loop = Loop("watchdog", self.poll, lambda: TICK)
        self._pinger = Loop("ping", self._ping, lambda: None)
        self._is_stopped = False

    def start(self, say: Callable[[str], object] | None = None) -> None:
        """Start polling. `say` shows a message to the user; by default it is logged."""
        self._say = say or self._say
        self._drop_removed_backlogs()
        self._restore()
        self._inform_new_channels()
        self._loop.start()

    def stop(self) -> None:
        """Stop before a graceful shutdown, which is no cause for an alert."""
        self._is_stopped = True
        self._loop.stop()
        for outlet in self._outlets:
            outlet.stop()
        self._forget_delivered()
        if self._state_file and self._is_supervisor and self._saved is None:
            with suppress(OSError):
                self._state_file.unlink()

    def poll(self) -> None:
        facts = self._read_facts()
        now = time.monotonic()
        if self._is_stopped:
            return
        if self._holds_lease:  # workers share their files
            for outlet in self._outlets:
                outlet.resume()
        if self._judge.stoppage is None:  # whoever sends an alert also sends its recovery
            self._is_sender = self._holds_lease
        if alert := self._judge.observe(facts, now, time.time()):
            self._send(alert)
        self._judge_targets_file(facts, now)
        self._forget_delivered()
        is_ping_due = now - self._pinged_at >= self._settings.alert_ping_interval - TICK / 2
        has_checks = self._settings.monitor_interval or (facts.report and facts.report.total)
        if self._settings.alert_ping_url and has_checks and self._judge.is_working and is_ping_due:
            self._pinged_at = now
            self._pinger.wake()
        if self._state_file and now - self._touched_at >= TOUCH:
            self._touched_at = now
            with suppress(OSError):
                os.utime(self._state_file)

    def _read_facts(self) -> Facts:
        try:
            with store.translate_errors():  # a write, so that a store that refuses them counts as away
                if self._outlets:
                    self._client.set(store.WATCHDOG, self._name, nx=True, ex=LEASE)
                    self._holds_lease = self._client.get(store.WATCHDOG) == self._name
                    if self._holds_lease:
                        self._client.expire(store.WATCHDOG, LEASE)
            self._check_broker()
            roles = {role.id for role in Role}  # the user's own services do not stop the monitoring
            given_up = [name for name in heartbeat.read_given_up(self._client) if name.rstrip("-0123456789") in roles]
            return Facts("", monitoring.read_report(self._client), given_up, monitoring.read_refusal(self._client))
        except StoreUnavailable as exc:
            return Facts(str(exc).partition(": ")[2] or str(exc))
        except Exception as exc:  # noqa: BLE001 whatever keeps it from reading must end in an alert
            return Facts(type(exc).__name__)

    def _judge_targets_file(self, facts: Facts, now: float) -> None:
        if self._refusals.alerted is None:
            self._is_refusal_sender = self._holds_lease
        alert = self._refusals.observe(facts.file_errors, now, time.time())
        if alert and self._is_refusal_sender:  # the terminal has shown the errors already
            for outlet in self._outlets:
                outlet.put(alert)

    def _send(self, alert: Mapping[str, Any]) -> None:
        self._say(alert["message"])
        if self._is_sender:
            for outlet in self._outlets:
                outlet.put(alert)
            if self._judge.stoppage:
                self._save()

    def _forget_delivered(self) -> None:
        """Forget an interruption once its recovery is sent or saved. Until then, the next start sends it again."""
        self._save_informed()
        if not all(outlet.backlog.is_durable for outlet in self._outlets):
            return
        if self._outlets and self._is_refusal_sender:
            self._refusals.save()
        if self._saved and self._judge.stoppage is None:
            self._save()

    def _save(self) -> None:
        self._saved = self._judge.stoppage
        if self._state_file:
            with suppress(OSError):
                self._state_file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                files.replace(self._state_file, json.dumps(self._saved))

    def _restore(self) -> None:
        """Take over an open alert. A file without one means that the last run crashed, at the file's time."""
        if self._state_file is None:
            return
        with suppress(OSError, *entries.DECODE_ERRORS):
            stored = files.read_state(self._state_file)
            last_seen = self._state_file.stat().st_mtime
            if stored and stored[0] in STOPPAGES:
                self._judge.stoppage = Stoppage(stored[0], str(stored[1]), *map(entries.parse_time, stored[2:]))
            elif self._is_supervisor and time.time() - last_seen >= self._settings.alert_stopped_after + TOUCH:
                self._judge.stoppage = Stoppage("suite", "", last_seen, time.time())
                self._send(build_alert(self._judge.stoppage))
        if self._is_supervisor or self._judge.stoppage:
            self._save()

    def _save_informed(self) -> None:
        """Record which channels have had every alert or have it in their backlog, for the next start."""
        informed = [
            channels.hash_destination(self._settings, outlet.name)
            for outlet in self._outlets
            if outlet.backlog.is_durable
        ]
        has_open_alert = self._judge.stoppage or self._refusals.alerted
        if self._state_file and has_open_alert and informed != self._informed:
            with suppress(OSError):
                files.replace(self._state_file.with_suffix(INFORMED_SUFFIX), json.dumps(informed))
                self._informed = informed

    def _inform_new_channels(self) -> None:
        """Send the open alerts of the last run to each channel that did not get them. Without a list, all did."""
        if self._state_file is None:
            return
        open_alerts = filter(None, (self._judge.stoppage, self._refusals.alerted))
        alerts = [build_alert(stoppage) for stoppage in open_alerts if stoppage.code != FAILED_START]
        with suppress(OSError, *entries.DECODE_ERRORS):
            informed = files.read_state(self._state_file.with_suffix(INFORMED_SUFFIX))
            for outlet in self._outlets:
                if not outlet.was_used and channels.hash_destination(self._settings, outlet.name) not in informed:
                    for alert in filterfalse(outlet.backlog.has_subject, alerts):
                        outlet.put(alert)

    def _drop_removed_backlogs(self) -> None:
        """Delete the alerts of channels that are gone. If one came back, they would be out of date."""
        if self._state_file is None:
            return
        kept = {name_backlog_file(self._state_file, outlet.name) for outlet in self._outlets}
        with suppress(OSError):
            for file in set(self._state_file.parent.glob(name_backlog_file(self._state_file, "*").name)) - kept:
                file.unlink()

    def _report(self, message: str) -> None:
        self._say(message)

    def _ping(self) -> None:
        failure = ping(self._settings.alert_ping_url)
        if failure and failure != self._ping_failure:
            self._say(_("ALERT_PING_URL no recibe la señal de vida ({why}).", why=failure))
        self._ping_failure = failure
        if failure:  # try again soon, before the other side takes the silence for a death
            self._pinged_at -= max(0.0, self._settings.alert_ping_interval - channels.TIMEOUT)


def make_worker_watchdog(settings: Settings, check_broker: Callable[[], object]) -> Watchdog:
    """Return the watchdog of a monitor worker without a supervisor. Its state file is named after the broker."""
    name = f"watchdog-{hashlib.sha256(settings.broker_url.encode()).hexdigest()[:8]}.json"
    refusals = RefusalJudge(settings.var_dir / f"refusal-{name}")
    deliveries = channels.channels(settings)
    return Watchdog(settings, deliveries, check_broker, settings.var_dir / name, is_supervisor=False, refusals=refusals)


def ping(url: str) -> str:
    """Send a GET, and return why it failed, or an empty string. It avoids `requests`, which `up` would keep loaded."""
    parts = urlsplit(url)
    login, _at, host = parts.netloc.rpartition("@")
    headers = {"User-Agent": "experimento"}
    try:
        request = urllib.request.Request(parts._replace(netloc=host).geturl(), headers=headers)  # noqa: S310 http(s)
        if login:
            request.add_unredirected_header("Authorization", f"Basic {b64encode(unquote(login).encode()).decode()}")
        urllib.request.urlopen(request, timeout=channels.TIMEOUT, context=make_alert_context()).close()  # noqa: S310 likewise
    except urllib.error.HTTPError as exc:
        return f"HTTP {exc.code}"
    except (OSError, ValueError, http.client.HTTPException) as exc:
        return describe(exc)
    return ""
