"""A client that reads `GET /status/<id>` for each request of a load, while it runs. It uses none of the product."""

import json
import time
from contextlib import closing
from datetime import datetime
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple

GOOD = "+"  # `Disponible`
BAD = "-"  # `No disponible`
NOTHING = "?"  # a refusal, an error, or no answer
_ANSWERS = {"available": GOOD, "unavailable": BAD}


class Told(NamedTuple):
    """What the client of one request got."""

    asked: int  # microseconds since the epoch
    answer: str = NOTHING
    is_served: bool = False  # either answer, within the deadline


class Client:
    """Follows the ids in a load's records, and keeps the first answer to each."""

    def __init__(self, port: int, runs: Path, deadline: float) -> None:
        self._port = port
        self._runs = runs
        self._deadline = deadline
        self._pending: dict[int, tuple[str, float]] = {}  # by index in `told`: the id, and when to ask for it
        self.told: list[Told] = []

    def poll(self, *, is_last: bool = False) -> None:
        """Ask for the pending answers. The pause for each one doubles, so that a backlog does not load the suite."""
        self._read_new_requests()
        with closing(HTTPConnection("127.0.0.1", self._port, timeout=30)) as connection:
            for index, (check_id, due) in list(self._pending.items()):
                if due > time.time() and not is_last:
                    continue
                asked = self.told[index].asked
                self.told[index] = self._ask(connection, check_id, asked)
                if self.told[index].answer == NOTHING:
                    age = time.time() - asked / 1e6
                    self._pending[index] = (check_id, time.time() + age)
                else:
                    del self._pending[index]

    def _read_new_requests(self) -> None:
        for path in self._runs.rglob("records.jsonl"):
            *whole_lines, _unfinished = path.read_bytes().split(b"\n")
            for request in map(json.loads, whole_lines[len(self.told) :]):
                if request["code"] == 200:
                    self._pending[len(self.told)] = (request["id"], 0.0)
                self.told.append(Told(request["intended"]))

    def _ask(self, connection: HTTPConnection, check_id: str, asked: int) -> Told:
        try:
            connection.request("GET", f"/status/{check_id}")
            body = json.load(connection.getresponse())
        except (OSError, HTTPException, ValueError):
            connection.close()
            return Told(asked)
        if body.get("status") not in _ANSWERS:
            return Told(asked)
        waited = datetime.fromisoformat(body["hops"]["received"]).timestamp() - asked / 1e6
        return Told(asked, _ANSWERS[body["status"]], waited <= self._deadline)
