"""Find the changes that a SQLAlchemy session has not flushed. They are uncommitted, although no statement has run.

The watchers only note the line of each change. Whether it is still a change is asked of SQLAlchemy when a task is
published. SQLAlchemy has no event for `session.delete`, nor one for all attributes, so its methods are wrapped.
"""

from __future__ import annotations

import sys
import weakref
from contextvars import ContextVar
from typing import Any, NamedTuple

from celery_accounting.effects.origin import Origin
from celery_accounting.effects.patching import watch_before
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import locate_call


class _Change(NamedTuple):
    """Something that the application did to an object of a session."""

    action: Action
    attribute: str = ""  # for `SET`


class _SessionLog(NamedTuple):
    """The origin of each change that one request or task made in a session. It keeps no object alive."""

    session: weakref.ref[Any]
    origins_by_state: weakref.WeakKeyDictionary[Any, dict[_Change, Origin]]


_logs: ContextVar[tuple[_SessionLog, ...]] = ContextVar("session_logs", default=())


def watch_sessions(module: Any) -> None:
    watch_before(module.Session, "_after_attach", _note_attachment)
    watch_before(module.Session, "_delete_impl", _note_deletion)


def watch_states(module: Any) -> None:
    watch_before(module.InstanceState, "_modified_event", _note_modification)


def forget_sessions(*_args: Any, **_kwargs: Any) -> None:
    """Begin a request or a task. What an earlier one left unflushed in this thread is not its change."""
    _logs.set(())


def find_unflushed() -> Effect | None:
    """Return the first change of this request or task that a flush would write. It sends no query."""
    for log in _logs.get():
        session = log.session()
        if session is None:
            continue
        while log.origins_by_state:
            state, origins = next(iter(log.origins_by_state.items()))
            for change, origin in origins.items():
                if _is_unflushed(session, state, change):
                    return origin.locate(Effect(EffectKind.SQL, _name_table(state.mapper, change), (), change.action))
            del log.origins_by_state[state]  # so that a loop that publishes does not examine it again
    return None


def _note_attachment(session: Any, state: Any, *_args: Any) -> None:
    """Note a new object, or the changes that a stored one got while it was in no session."""
    if not state.has_identity:
        _note_change(session, state, _Change(Action.ADD))
        return
    for attribute in state.committed_state:
        _note_change(session, state, _Change(Action.SET, attribute))


def _note_deletion(session: Any, state: Any, *_args: Any, **_kwargs: Any) -> None:
    _note_change(session, state, _Change(Action.REMOVE))


def _note_modification(state: Any, _values: Any, attribute: Any, *_args: Any, **_kwargs: Any) -> None:
    """Note an assignment, a change to a collection or to a mutable value, or a call of `flag_modified`."""
    if attribute is None or not state.has_identity:
        return
    session = state.session
    if session is not None:
        _note_change(session, state, _Change(Action.SET, attribute.key))


def _note_change(session: Any, state: Any, change: _Change) -> None:
    origin = locate_call()
    if origin.is_private or origin.is_background:
        return
    origins = _open_log(session).origins_by_state.setdefault(state, {})
    origins[change] = origin


def _open_log(session: Any) -> _SessionLog:
    """Return this context's log of a session, creating it on first use."""
    for log in _logs.get():
        if log.session() is session:
            return log
    logs_in_use = [log for log in _logs.get() if log.session() is not None and log.origins_by_state]
    new_log = _SessionLog(weakref.ref(session), weakref.WeakKeyDictionary())
    _logs.set((*logs_in_use, new_log))
    return new_log


def _is_unflushed(session: Any, state: Any, change: _Change) -> bool:
    if state.session is not session:
        return False
    if change.action is Action.ADD:
        return bool(state.pending)
    if change.action is Action.REMOVE:
        return state in session._deleted
    if not state.persistent or change.attribute not in state.committed_state:
        return False
    without_loading = sys.modules["sqlalchemy.orm.base"].NO_CHANGE
    return bool(state.get_history(change.attribute, without_loading).has_changes())


def _name_table(mapper: Any, change: _Change) -> str:
    """Return the table that a change will write. A collection's rows are not in its owner's table."""
    table = mapper.local_table
    if change.attribute in mapper.columns:
        table = getattr(mapper.columns[change.attribute], "table", table)
    elif change.attribute:
        relationship = mapper.class_manager[change.attribute].property
        if relationship.secondary is not None:
            table = relationship.secondary
        elif relationship.direction.name == "ONETOMANY":
            table = relationship.mapper.local_table
    return str(getattr(table, "name", "*")).lower()
