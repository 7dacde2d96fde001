"""Let only the log managers of one ledger use a store. Two ledgers would each get a part of the other's answers."""

import json
import os
import socket
import time
from pathlib import Path
from typing import NamedTuple, cast

import redis

from comun import store
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.store import entries
from comun.text import clean

RENEWAL_PERIOD = 0.5  # seconds
MAX_SILENCE = 3.0  # seconds without a renewal after which a holder that cannot be seen counts as gone
_LIFETIME = 86_400_000  # milliseconds. It is long because a suspended holder still counts.
_POLL_PAUSE = 0.1  # seconds

# Arguments: the caller's ledger, its record, the record that it may replace, and the lifetime. Unless the caller now
# has the lease, returns the holder's record and its age in milliseconds, by the store's own clock.
_TAKE = """
local record = redis.call('GET', KEYS[1])
if record and record ~= ARGV[3] then
  local is_json, holder = pcall(cjson.decode, record)
  if is_json and type(holder) == 'table' and holder.ledger ~= ARGV[1] then
    return {record, ARGV[4] - redis.call('PTTL', KEYS[1])}
  end
end
redis.call('SET', KEYS[1], ARGV[2], 'PX', ARGV[4])
return {}
"""
_RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end return 0"


class _Holder(NamedTuple):
    """The process that renewed the lease last."""

    ledger: str  # see `logs_claim.identify_directory`
    directory: str
    host: str
    pid: int
    renewed_at: float  # epoch seconds, by its own clock

    def runs_here(self) -> bool:
        """Return whether it is a process of this machine, even a suspended one. A PID may have been reused since."""
        import psutil  # noqa: PLC0415 a log manager without a rival never needs it

        try:
            process = psutil.Process(self.pid)
            is_holder = self.host == socket.gethostname() and process.create_time() <= self.renewed_at
            return is_holder and self.pid != os.getpid() and process.status() != psutil.STATUS_ZOMBIE
        except psutil.Error, ValueError, OverflowError:
            return False


class LedgerLease:
    """The right to take a store's messages for the log manager. All processes with the same ledger share it."""

    def __init__(self, client: redis.Redis, ledger: str, directory: Path) -> None:
        self._client = client
        self._ledger = ledger
        self._directory = directory
        self._record = ""

    def take(self) -> None:
        """Take or renew the lease. Raises ConfigurationError while a log manager with another ledger lives.

        It lives if it runs on this machine, or if it renews the lease before MAX_SILENCE has passed. Also raises
        StoreUnavailable.
        """
        rival = self._try_to_take()
        deadline = time.monotonic() + MAX_SILENCE  # the store's clock may have been set back
        first_record = rival[0] if rival else ""
        while rival:
            record, age = rival
            holder = entries.decode_single(store.LEDGER_LEASE, record, _parse_holder)
            if holder and (record != first_record or holder.runs_here()):
                raise ConfigurationError(_describe_rival(holder))
            is_gone = age / 1_000 >= MAX_SILENCE or time.monotonic() >= deadline
            if not is_gone:
                time.sleep(_POLL_PAUSE)
            rival = self._try_to_take(replacing=record if is_gone else "")

    def release(self) -> None:
        """Let another ledger take the lease at once. Raises StoreUnavailable."""
        with store.translate_errors():
            self._client.eval(_RELEASE, 1, store.LEDGER_LEASE, self._record)

    def _try_to_take(self, replacing: str = "") -> tuple[str, int] | None:
        holder = _Holder(self._ledger, str(self._directory), socket.gethostname(), os.getpid(), time.time())
        self._record = json.dumps(holder._asdict())
        with store.translate_errors():
            reply = self._client.eval(_TAKE, 1, store.LEDGER_LEASE, self._ledger, self._record, replacing, _LIFETIME)
        return cast("tuple[str, int]", tuple(reply)) if reply else None


def _parse_holder(record: str) -> _Holder:
    fields = json.loads(record)
    texts = (clean(entries.parse_text(fields[name])) for name in ("ledger", "directory", "host"))
    ledger, directory, host = texts
    return _Holder(ledger, directory, host, int(fields["pid"]), entries.parse_time(fields["renewed_at"]))


def _describe_rival(holder: _Holder) -> str:
    return _(
        "otro log manager ya usa este Redis, y escribe en {directory} (PID {pid}, en {host}). Cada uno se llevaría "
        "parte de las respuestas del otro. Deténgalo, o dé a todos los procesos de esta suite otra base de datos en "
        "BROKER_URL o STORE_URL, como /1 en vez de /0",
        directory=holder.directory,
        pid=holder.pid,
        host=holder.host,
    )
