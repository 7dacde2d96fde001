"""The text in which the store keeps an ended check, for the results and for the lists of recent checks."""

import orjson

from comun import causes, store
from comun.checks import Check, Reading, make_failed
from comun.ids import requested_at
from comun.messages import PATH_HOPS, Status
from comun.store import entries


def make_result_key(check_id: str) -> str:
    """Return the key of the hash that holds a check's result: there is one for each second of requests."""
    return f"{store.RESULTS}{requested_at(check_id) // 1_000_000}"


def encode_result(check: Check) -> str:
    """Encode a result: the status and the hop times after the first, `|` and any reading, `;` and any cause."""
    json_array = orjson.dumps((check.status, *check.trail[1:]))
    numbers = json_array[1:-1].decode()  # without the brackets
    if reading := check.reading:
        numbers = f"{numbers}|{','.join(map(str, reading.encode()))}"
    cause = check.cause
    if cause is None or cause == causes.UNRECORDED:
        return numbers
    return f"{numbers};{cause.packed}"


def decode_result(check_id: str, packed: str) -> Check:
    """Decode and validate the output of `encode_result`. Raises ValueError or OverflowError."""
    numbers, _mark, cause = packed.partition(";")
    numbers, _mark, reading = numbers.partition("|")
    status, *times = map(int, numbers.split(","))
    check = Check(check_id, Status(status), (requested_at(check_id), *times))
    for microseconds in check.trail:
        entries.parse_time(microseconds / 1_000_000)
    expected_hops = 2 if check.status is Status.UNANSWERED else len(PATH_HOPS)
    if check.status is Status.IN_FLIGHT or len(check.trail) != expected_hops:
        raise ValueError("not an end")
    if cause and check.status is Status.UNAVAILABLE:
        check = make_failed(check_id, check.trail, causes.unpack(cause))
    if reading:
        values = [int(value) for value in reading.split(",")]
        check = check._replace(reading=Reading.decode(values))
    return check
