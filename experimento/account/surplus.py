"""Notice work that an application sends in excess, and that changes no request's outcome."""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from comun.i18n.figures import count
from comun.i18n.language import _
from comun.text import clean
from experimento.account.outcomes import BrokerSnapshot
from experimento.journal.tasks import Stage, Task
from experimento.journal.workers import Beat, Worker, find_double_schedules


def set_aside_copies(
    snapshot: BrokerSnapshot, tasks: Mapping[str, Task], workers: Sequence[Worker]
) -> tuple[BrokerSnapshot, list[str]]:
    """Return a snapshot without the copies that a leftover binding put in an unconsumed queue, and a warning for each.

    kombu never removes a binding. After a queue is renamed, its exchange therefore delivers to the old name too.
    """
    consumed = {queue for worker in workers if worker.is_alive is not False for queue in worker.queues}
    queues_of = {worker.key: worker.queues for worker in workers}

    def is_copy(task_id: str, queue: str) -> bool:
        task = tasks.get(task_id)
        if task is None or not task.received or queue in consumed or queue in queues_of.get(task.receiver, ()):
            return False
        # Without its publication, a task's `queue` is only the routing key. A retry may go to another queue.
        return queue != task.queue if task.published else task.receiver in queues_of and not task.continued

    copies = {(name, queue) for queue, ids in snapshot.queued.items() for name in ids if is_copy(name, queue)}
    if not copies:
        return snapshot, []
    waiting = {name for queue, ids in snapshot.queued.items() for name in ids if (name, queue) not in copies}
    stages = dict(snapshot.ids)
    for task_id in {name for name, _queue in copies} - waiting:
        if task_id in snapshot.details.taken:
            stages[task_id] = Stage.TAKEN
        else:
            del stages[task_id]
    warnings = [
        _(
            "la cola «{queue}», que nadie consume, acumula copias de tareas que llegaron por otra cola ({n}): conserva "
            "su enlace, como tras un cambio de nombre. Un trabajador en ella las repetiría. Quite ese enlace del "
            "conjunto _kombu.binding.* de Redis con SREM, y después borre la cola",
            queue=clean(queue),
            n=count(number),
        )
        for queue, number in sorted(Counter(queue for _name, queue in copies).items())
    ]
    return replace(snapshot, ids=stages), warnings


def describe_double_schedules(beats: Iterable[Beat]) -> list[str]:
    """Return a warning for each pair of beat processes that published the same tasks in turns."""
    tasks: dict[tuple[str, str], list[str]] = {}
    for task, (first, second) in find_double_schedules(beats).items():
        tasks.setdefault((first.label, second.label), []).append(task)
    return [
        _(
            "dos procesos beat, {one} y {other}, publicaron a la vez {tasks}: cada envío periódico se hizo dos veces, "
            "y aquí cuenta como dos peticiones. Deje uno solo; un trabajador con -B también lo es",
            one=clean(first),
            other=clean(second),
            tasks=clean(", ".join(names), 200),
        )
        for (first, second), names in tasks.items()
    ]
