"""Find the tasks that Celery must publish after a task succeeds. Only their ids and names are read."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from celery_accounting.event import CHORD_UNLOCK, Role, Successor

_Signature = Mapping[str, Any]


def successors(name: str, request: Any) -> Iterator[Successor]:
    """Yield the successors of a task that is about to run: its callbacks, the next step of its chain, its chord's body.

    Later steps are left out: each task records its own successors when it starts.
    """
    for callback in _as_list(request.callbacks):
        yield from _find_last_published(Role.LINK, callback)
    if request.chain:
        yield from _find_last_published(Role.CHAIN, request.chain[-1])  # stored in reverse order
    if request.chord:
        yield from _find_last_published(Role.CHORD, request.chord)
    if name == CHORD_UNLOCK:
        yield from _find_last_published(Role.CHORD, request.args[1])


def chord_bodies(embedded: Mapping[str, Any]) -> Iterator[Successor]:
    """Yield the body of the chord that a message, or the chain that it starts, is a member of."""
    end = embedded["chain"][0].get("options") or {} if embedded.get("chain") else {}
    if body := embedded.get("chord") or end.get("chord"):
        yield from _find_last_published(Role.CHORD, body)


def _find_last_published(role: Role, signature: _Signature) -> Iterator[Successor]:
    """Yield the last message that applying a signature publishes; nothing for an empty group.

    The members of a group are published in order and an error stops the rest, so the last one stands for all.
    """
    kind = signature.get("subtask_type")
    inner = signature.get("kwargs") or {}
    if kind == "chain":
        candidates = _as_list(inner["tasks"])
    elif kind == "group":
        candidates = _as_list(inner["tasks"])[::-1]
    elif kind == "chord":
        candidates = [*_as_list(inner["header"])[::-1], inner["body"]]
    elif kind == "chunks":  # its tasks get their ids when they are published
        if inner["it"]:
            yield Successor(role, "", "celery.starmap")
        return
    else:
        yield Successor(role, str((signature.get("options") or {}).get("task_id") or ""), signature["task"])
        return
    for candidate in candidates:
        for successor in _find_last_published(role, candidate):
            yield successor
            return


def _as_list(signatures: Any) -> list[_Signature]:
    return [signatures] if isinstance(signatures, Mapping) else list(signatures or ())
