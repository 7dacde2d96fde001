"""Find the suite's queues that no worker serves, and word the cure. `status`, the panel and the verdict share both."""

import sys
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import redis

from comun import store
from comun.errors import StoreUnavailable
from comun.i18n.language import N_, _
from comun.installation import spell_script
from comun.messages import QUEUES, Role
from comun.store.heartbeat import filter_running
from comun.store.outbox import Outbox
from comun.store.role_errors import ErrorKind, RoleError, describe_errors
from comun.store.service_states import ServiceReport

# The README's names for `celery -A`, where they differ from the role's module.
_APPLICATIONS = {Role.MONITOR: "monitor.app", Role.LOGS: "log_manager"}
# The error codes with which a store that can still be read refuses every write, and the cure of each.
_WRITE_REFUSALS = {
    "MISCONF": N_("Redis no puede guardar sus datos en el disco. Libere espacio, o dele permiso en su carpeta."),
    "OOM": N_("Redis no tiene memoria. Libere una parte, o suba su maxmemory."),
    "READONLY": N_("Ese Redis es una réplica. Use la dirección del primario."),
    "NOREPLICAS": N_("A Redis le faltan las réplicas que exige min-replicas-to-write. Arránquelas."),
}


class QueueConsumers(NamedTuple):
    """The running workers that take messages from one of the suite's queues."""

    queue: str
    workers: int  # those that have the queue's tasks
    wrong_workers: Sequence[int] = ()  # the PIDs of those that lack them, and so dead-letter what they take
    is_supervised: bool = False  # `up` restarts the queue's worker
    write_refusal: str = ""  # the code with which the store refuses heartbeats; `workers` may then be too few

    @property
    def is_abandoned(self) -> bool:
        """Whether the queue will have no worker until someone starts one."""
        return not (self.workers or self.is_supervised or self.write_refusal)


def find_write_refusal(client: redis.Redis) -> str:
    """Return the error code with which the store refuses writes, or "" if it accepts them. Raises StoreUnavailable."""
    try:
        Outbox(client).check()
    except StoreUnavailable as exc:
        if not isinstance(exc.__cause__, redis.ResponseError):
            raise
        code = store.refusal(exc.__cause__)
        return code if code in _WRITE_REFUSALS else ""
    except redis.exceptions.NoPermissionError:  # this user may only read, which says nothing about the workers' user
        return ""
    return ""


def describe_write_refusal(code: str) -> str:
    """Return the message and the cure for a result of `find_write_refusal`."""
    return _(
        "El broker rechaza las escrituras ({code}), así que no se aceptan consultas y no se sabe qué trabajadores "
        "están en marcha. {cure}",
        code=code,
        cure=_(_WRITE_REFUSALS[code]) if code in _WRITE_REFUSALS else "",  # a remote monitor may give any code
    )


def list_consumers(
    beats: Iterable[Mapping[str, Any]], now: float, supervised: Collection[str], write_refusal: str = ""
) -> list[QueueConsumers]:
    """Return the consumers of each queue, in the order of the request path. `supervised` are names of processes."""
    running_beats = filter_running(beats, now)
    consumers = []
    for queue in QUEUES:
        workers = [beat for beat in running_beats if _get_queues(beat).get(queue)]
        wrong_pids = [beat["pid"] for beat in running_beats if _get_queues(beat).get(queue) is False]
        consumers.append(QueueConsumers(queue, len(workers), wrong_pids, queue in supervised, write_refusal))
    return consumers


def _get_queues(beat: Mapping[str, Any]) -> Mapping[str, bool]:
    queues: Mapping[str, bool] = beat.get("queues") or {}  # the API has none
    return queues


def describe_problems(
    all_consumers: Sequence[QueueConsumers],
    errors: Sequence[RoleError] = (),
    supervised: Collection[str] = (),
    services: Sequence[ServiceReport] = (),
) -> list[str]:
    """Return the messages and cures for missing services, errors in the roles' code, and missing or wrong workers.

    `supervised` names further processes that `up` runs, such as the API, which has no queue.
    """
    supervised_queues = [consumers.queue for consumers in all_consumers if consumers.is_supervised]
    problems = describe_errors(errors, [*supervised, *supervised_queues], services)
    for consumers in all_consumers:
        if consumers.write_refusal:  # a live worker is then as silent as a missing one
            return [describe_write_refusal(consumers.write_refusal), *problems]
    explained_queues = {error.role for error in errors}.intersection(supervised_queues)
    explained_queues |= {error.role for error in errors if error.kind is ErrorKind.NOT_REGISTERED}
    all_consumers = [consumers for consumers in all_consumers if consumers.queue not in explained_queues]
    for consumers in all_consumers:
        problems += [_describe_wrong_worker(consumers.queue, pid) for pid in consumers.wrong_workers]
        if not consumers.workers:
            problems.append(_describe_missing_worker(consumers))
    if any(consumers.is_abandoned for consumers in all_consumers):
        problems.append(_advise_starting_workers())
    return problems


def _advise_starting_workers() -> str:
    if sys.platform == "win32":  # there, a console suspends its program while text is selected
        return _(
            "Cada trabajador se arranca en su propia terminal, desde la raíz del proyecto. "
            "Si ya está en marcha, compruebe su -Q y que tiene el mismo BROKER_URL que la API del monitor. "
            "Si hay texto seleccionado en su ventana, pulse Esc."
        )
    return _(
        "Cada trabajador se arranca en su propia terminal, desde la raíz del proyecto. "
        "Si ya está en marcha, compruebe su -Q y que tiene el mismo BROKER_URL que la API del monitor. "
        "Si lo suspendió con Ctrl-Z, reanúdelo con fg."
    )


def _describe_wrong_worker(queue: str, pid: int) -> str:
    return _(
        "El trabajador con PID {pid} toma mensajes de la cola «{queue}», pero no tiene sus tareas. "
        "Se arrancó en otra carpeta o con otro -Q. Deténgalo con Ctrl-C.",
        pid=pid,
        queue=queue,
    )


def _describe_missing_worker(consumers: QueueConsumers) -> str:
    queue = consumers.queue
    if consumers.is_supervised:
        return _(
            "La cola «{queue}» no tiene consumidor. Si su trabajador no vuelve solo, "
            "reinícielo con: python -m experimento restart {queue}",
            queue=queue,
        )
    command = format_worker_command(queue)
    if queue == Role.LOGS.id:
        return _(
            "La cola «logs» no tiene consumidor, así que nadie escribe logs.txt ni call_center_status.txt. "
            "Arránquelo con: {command}",
            command=command,
        )
    return _("La cola «{queue}» no tiene consumidor. Arránquelo con: {command}", queue=queue, command=command)


def format_api_command(port: int) -> str:
    """Return the form of the README's command for the monitor's API that works on every platform."""
    return f"{spell_script('flask')} --app monitor.app run --port={port}"


def format_worker_command(queue: str) -> str:
    """Return the form of the README's command for a queue's worker that works on every platform."""
    role = next(role for role in Role if role.id == queue)
    application = _APPLICATIONS.get(role, role.module)
    return f"{spell_script('celery')} -A {application}.celery worker -l info --pool=solo -Q {queue}"
