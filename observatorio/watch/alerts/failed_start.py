"""Alert that an unattended suite could not start. The watchdog of the next good start sends the recovery."""

import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from comun import files, secrets
from comun.config import discovery
from comun.config.settings import Settings, get_user_environment
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.reasons import describe_error
from comun.store import entries
from comun.text import clean
from observatorio.watch.alerts import channels
from observatorio.watch.alerts.delivery import RecipientHistory, is_pager
from observatorio.watch.alerts.failures import FAILURES, describe
from observatorio.watch.alerts.outlet import FileBacklog, name_backlog_file
from observatorio.watch.alerts.refusal import LONGEST_DETAIL
from observatorio.watch.alerts.stoppage import Stoppage, build_alert
from observatorio.watch.alerts.wording import FAILED_START

ATTEMPTS = 4  # for each channel; the process has to wait for them before it exits
UNRECORDED_PAUSE = 600.0  # seconds


def alert_failed_start(
    state_file: Path,
    cause: str,
    say: Callable[[str], object],
    *,
    attempts: int = ATTEMPTS,
    sleep: Callable[[float], object] = time.sleep,
) -> None:
    """Send the alert, unless the watchdog's `state_file` has it already or another suite is doing the monitoring."""
    now = time.time()
    earlier_code, since = _read_interruption(state_file) or ("", now)
    if _is_suite_running():
        return
    deliveries = _find_usable_channels()  # also registers their secrets
    backlogs = {name: _load_backlog(state_file, name, deliver) for name, deliver in deliveries.items()}
    if earlier_code == FAILED_START:
        for name, backlog in backlogs.items():
            _retry_unanswered(name, deliveries[name], backlog, say)
        return
    detail = clean(secrets.mask(" ".join(cause.splitlines())), LONGEST_DETAIL)
    stoppage = Stoppage(FAILED_START, detail, since, now)
    alert = build_alert(stoppage)

    def deliver(name: str) -> bool:
        defer = partial(backlogs[name].settle, is_finished=False)
        return channels.deliver_with_retries(name, deliveries[name], alert, attempts=attempts, report=say, defer=defer)

    with ThreadPoolExecutor() as pool:
        results = list(pool.map(deliver, deliveries))
    if not any(results):
        return  # the next start tries again
    try:
        state_file.parent.mkdir(mode=files.OWN_DIRECTORY, parents=True, exist_ok=True)
        files.replace(state_file, json.dumps(stoppage))
    except OSError as exc:  # on a full disk, every restart would alert again
        say(alert["message"])
        say(
            _(
                "No se puede anotar la alerta ({why}). Para no repetirla, se espera {seconds:.0f} s antes de terminar.",
                why=describe_error(exc),
                seconds=UNRECORDED_PAUSE,
            )
        )
        sleep(UNRECORDED_PAUSE)


def _load_backlog(state_file: Path, name: str, deliver: channels.Deliver) -> FileBacklog:
    backlog = FileBacklog(name_backlog_file(state_file, name), per_incident=is_pager(deliver))
    backlog.load()
    return backlog


def _retry_unanswered(name: str, deliver: channels.Deliver, backlog: FileBacklog, say: Callable[[str], object]) -> None:
    """Try again each alert that got no reply, if its pause is over. In a crash loop, no watchdog runs to do it."""
    for delivery in backlog.list_deferred():
        now = time.time()
        silences = delivery.unanswered
        history = RecipientHistory(silent_since={recipient: silence.since for recipient, silence in silences.items()})
        if delivery.measure_unanswered_rest(now, history):
            continue
        try:
            delivery.attempt(deliver, now, history)
        except FAILURES as exc:
            say(f"alert channel={name} attempt=deferred failed={describe(exc)}")
            # A refused connection, for example, does not end the silence.
            delivery.unanswered = {
                recipient: history.extend_silence(recipient, now)
                for recipient in delivery.missing
                if recipient in silences
            }
            backlog.settle(delivery, is_finished=False)
        else:
            backlog.settle(delivery, is_finished=True)


def _read_interruption(state_file: Path) -> tuple[str, float] | None:
    """Return the code and start of an interruption that is already open. A file without an alert means a crash."""
    with suppress(OSError, *entries.DECODE_ERRORS):
        if stored := files.read_state(state_file):
            code, _detail, since, _detected = stored
            return code, entries.parse_time(since)
        return "suite", state_file.stat().st_mtime
    return None


def _is_suite_running() -> bool:
    with suppress(OSError):
        return bool(discovery.supervisor_is_running(_load_setting("VAR_DIR").var_dir))
    return False


def _find_usable_channels() -> dict[str, channels.Deliver]:
    deliveries: dict[str, channels.Deliver] = {}
    for variable in ("ALERT_WEBHOOK", "ALERT_COMMAND", "ALERT_URLS"):
        with suppress(ConfigurationError):
            deliveries |= channels.channels(_load_setting(variable))
    return deliveries


def _load_setting(variable: str) -> Settings:
    """Return the default settings with only this variable applied, because any other may be the invalid one."""
    environment = get_user_environment()
    return Settings.load({name: environment.get(name, "") for name in (variable, f"{variable}_FILE")})
