"""Assemble the tables of an experiment file from what one request showed, with a note for everything missing."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import starmap
from math import ceil
from pathlib import Path
from string import ascii_lowercase
from typing import Any

from celery_accounting.credentials import holds_secret
from celery_accounting.event import Kind
from comun.i18n.language import _
from comun.inputs.variables import escape_literal
from comun.installation import accounting_install_command
from comun.messages import DEADLINE
from comun.secrets import mask_url
from comun.text import clean
from experimento.discovery import addresses, applications, broker_process, toml_text, web_process
from experimento.discovery.observation import drop_distant_tasks
from experimento.discovery.vault import Vault
from experimento.journal.deliveries import LONG_RUN, Deliveries
from experimento.journal.tasks import SECOND
from experimento.journal.trace import Trace
from experimento.journal.worker_records import read_beats, read_launches
from experimento.journal.workers import Launch, Worker
from experimento.processes import describe, machine
from experimento.processes.machine import LocalProcess, make_relative
from experimento.processes.titles import recover_process
from experimento.runs.latency import END_TO_END, GET
from experimento.system.file.schema import derive_hop_name

_UTILISATION = 0.5  # share of the workers' capacity that the proposed load takes
_FASTEST = 10  # requests per second
_BROKER = "APP_BROKER_URL"  # not BROKER_URL, which is a setting of the suite


@dataclass(slots=True)
class Draft:
    """The application's side of a new experiment file in `folder`."""

    folder: Path
    vault: Vault
    ours: Mapping[str, str]  # this process's environment
    found: Callable[[str], object]  # reports a finding
    missing: Callable[[str], object]  # reports something that the user has to supply
    server: Sequence[LocalProcess] = ()  # the web server's processes, whose settings may name the broker too
    lines: list[str] = field(default_factory=list)
    has_relay: bool = False  # a process that is no web server published the task
    _broker_url: str = field(default="", init=False, repr=False)  # empty unless it answers

    def add_application(
        self,
        trace: Trace,
        folders: Sequence[Path],
        given: Sequence[Path],
        broker: str,
        options: Mapping[str, Any],
        *,
        whole: Trace | None = None,
    ) -> None:
        """Add the tables for a request's `trace` in the watched `folders`. The next three arguments are the user's.

        `whole` also has the request's independent tasks. They are no hops, but their workers and journals are listed.
        """
        whole = whole or trace
        by_directory = applications.group_workers(folders)
        workers = applications.find_serving_workers(whole, by_directory)
        workers.sort(key=lambda worker: (worker.host, worker.process) not in trace.receivers)
        local = _find_local(workers)
        paths, kin = self._add_app_table(workers, folders, [*whole.folders, *given], broker, options, trace=whole)
        self.add_hops(trace, whole)
        self._add_witness(trace, workers, local)
        launches = _find_launches(paths)
        if whole.receivers or all(worker.is_alive is False for worker in workers):
            self._add_processes(workers, local, whole, launches)
        if whole.receivers:
            members = [*workers, *kin]
            self._add_broker_process(members, whole, paths, is_given=bool(broker))
            self._add_services(members, whole, paths, launches)
        else:
            self.missing(_("Ningún trabajador recibió la tarea, así que no se sabe qué procesos son de esta aplicación "
                           "y no se escribe ningún [[process]]."))  # fmt: skip
        self._add_load(drop_distant_tasks(trace if whole.unfinished else whole), workers)
        if any(not worker.node for worker in workers):
            self.missing(_("Un trabajador no registra su configuración, que «diagnose» necesita. Actualice "
                           "celery_accounting en su entorno y reinícielo: {command}",
                           command=accounting_install_command()))  # fmt: skip

    def add_workers(
        self, workers: Sequence[Worker], folders: Sequence[Path], broker: str, options: Mapping[str, Any]
    ) -> None:
        """Add the tables for some workers in the watched `folders`, without any request."""
        keys = {worker.key for worker in workers}
        by_directory = applications.group_workers(folders)
        own = [directory for directory, group in by_directory.items() if any(worker.key in keys for worker in group)]
        paths, kin = self._add_app_table(workers, folders, own, broker, options, trace=Trace(()))
        self._add_processes(workers, _find_local(workers), Trace(()), _find_launches(paths))
        self._add_broker_process(kin, Trace(()), paths, is_given=bool(broker))

    def _add_app_table(
        self,
        workers: Sequence[Worker],
        folders: Sequence[Path],
        own: Sequence[Path],
        broker: str,
        options: Mapping[str, Any],
        *,
        trace: Trace,
    ) -> tuple[list[Path], list[Worker]]:
        """Add `[app]`. Return its journals, which cover the `own` folders, and all the workers of its application."""
        by_directory = applications.group_workers(folders)
        kin = {
            directory: [other for other in group if applications.is_same_application(other, workers)]
            for directory, group in by_directory.items()
        }
        foreign = [
            directory
            for directory, group in by_directory.items()
            if workers and any(other.is_alive is not False and other not in kin[directory] for other in group)
        ]
        peers = [directory for directory, group in kin.items() if any(other.is_alive for other in group)]
        paths = applications.choose_journals([*own, *peers], foreign, folders)
        journals = self._report_journals(paths, foreign)
        app = self._find_broker(workers, [*_find_local(workers).values(), *self.server], broker, options)
        app |= {"journals": journals[0] if len(journals) == 1 else journals}
        comments = {
            "long_tasks": _("Medidas una vez. Ponga en long_tasks las que tarden 1 s o más en producción."),
        }
        self.lines += toml_text.format_table("[app]", app | _classify_tasks(trace), comments)
        return paths, [worker for group in kin.values() for worker in group]

    def _report_journals(self, paths: Sequence[Path], foreign: Sequence[Path]) -> list[str]:
        """Return the journal folders as the file spells them, and warn if they include `foreign` ones."""
        journals = [make_relative(path, self.folder) for path in paths]
        self.found(_("Diarios: {folders}", folders=clean(", ".join(journals))))
        if shared := [make_relative(path, self.folder) for path in foreign if any(map(path.is_relative_to, paths))]:
            self.missing(_("Otra aplicación escribe su diario en {folders}, que se leerá con los de esta. Dele un "
                           "CELERY_ACCOUNTING_DIR fuera de ellos.", folders=clean(", ".join(shared))))  # fmt: skip
        return journals

    def _find_broker(
        self, workers: Sequence[Worker], local: Sequence[LocalProcess], explicit_url: str, options: Mapping[str, Any]
    ) -> dict[str, Any]:
        recorded = next((worker for worker in workers if worker.broker_url), None)
        options = {**(recorded.broker_options if recorded else {}), **options}
        if explicit_url:
            candidates = [explicit_url]
        elif recorded:
            candidates = addresses.list_candidate_urls(
                recorded.broker_url, list(addresses.iter_settings(local, self.ours))
            )
        else:
            candidates = addresses.guess_brokers(list(addresses.iter_settings(local, {})))
        url, why = addresses.find_reachable_broker(candidates, options)
        if url:
            self._broker_url = url
            self.found(_("Broker: {url}", url=clean(mask_url(url), 200)))
        elif recorded or explicit_url:
            masked_url = mask_url(explicit_url or (recorded.broker_url if recorded else ""))
            self.missing(_("Broker {url}: {why}. Indique su dirección completa con --broker, o en la variable {name}.",
                           url=clean(masked_url, 200), why=why.rstrip("."), name=_BROKER))  # fmt: skip
        else:
            self.missing(
                _("No se encontró el broker. Indique su dirección con --broker, o en la variable {name}.", name=_BROKER)
            )
        if explicit_url:
            text = self._protect_url(_BROKER, explicit_url)
        elif url or recorded:  # if it does not answer, the file stays valid and `check` says what is wrong
            address = url or candidates[0]
            # Another machine, such as a CI runner, overrides the address with the variable.
            is_fixed = holds_secret(address) or "}" in address or (url and self.ours.get(_BROKER, url) != url)
            text = self._protect_url(_BROKER, address) if is_fixed else f"${{{_BROKER}:-{address}}}"
        else:
            text = f"${{{_BROKER}}}"
        return {"broker": text, **({"transport_options": self.vault.protect_options(options)} if options else {})}

    def _protect_url(self, name: str, url: str) -> str:
        return self.vault.variable(name, url) if holds_secret(url) else escape_literal(url)

    def add_hops(self, trace: Trace, whole: Trace) -> None:
        hops = trace.hops
        used_names = {GET, END_TO_END}
        self.found(
            _(
                "Tareas: {tasks}",
                tasks=clean(" → ".join(f"{task} ({n})" if n > 1 else task for task, n in hops.items())),
            )
        )
        remark = _("Las tareas de esa petición. Marque con optional = true las que no se ejecutan siempre.")
        for task, times in hops.items():
            name = derive_hop_name(task)
            while name in used_names:
                name += "_" + ascii_lowercase[len(used_names) % len(ascii_lowercase)]
            keys = {"task": task, **({"name": name} if name != derive_hop_name(task) else {})}
            comments = {"": remark if task == next(iter(hops)) else ""}
            self.lines += toml_text.format_table("[[hop]]", keys | ({"times": times} if times > 1 else {}), comments)
            used_names.add(name)
        for event in trace.failures[:1]:
            self.missing(_("La tarea {task} falló ({why}). «check» fallará hasta que la petición termine bien.",
                           task=clean(event.name), why=clean(event.detail, 200)))  # fmt: skip
        overdue = drop_distant_tasks(whole).unfinished
        if distant := [task for task in whole.unfinished if task not in overdue]:
            self.missing(_("No se espera a {task}, programada para mucho más tarde. Para probarla, acorte su demora.",
                           task=clean(", ".join(distant))))  # fmt: skip
        if overdue:
            self.missing(_("No terminó {task}, así que pueden faltar las tareas que le siguen. Compruebe que un "
                           "trabajador con diario atiende su cola, o alargue --wait.",
                           task=clean(", ".join(overdue))))  # fmt: skip

    def _add_witness(self, trace: Trace, workers: Sequence[Worker], local: Mapping[str, LocalProcess]) -> None:
        worker = next((worker for worker in workers if worker.result_backend), None)
        if worker is None:
            why = _("ningún trabajador registra un backend de resultados")
        elif trace.unfinished or trace.failures:
            why = _("la petición no terminó bien")
        else:
            cwd = local[worker.key].cwd if worker.key in local else None
            settings = list(addresses.iter_settings([*local.values(), *self.server], self.ours))
            if worker.result_backend_url == "django-db":
                urls = addresses.list_django_databases(settings, cwd)
            else:
                urls = addresses.list_candidate_urls(worker.result_backend_url, settings)
            candidates = [addresses.rebase_url(url, cwd, self.folder) for url in urls]
            options = worker.result_backend_options
            url, why = addresses.find_result_backend(candidates, options, trace.tasks, self.folder)
            if url:
                self.found(_("Testigo: el backend de resultados, {url}", url=clean(mask_url(url), 200)))
                keys = {"result_backend": self._protect_url("APP_RESULT_BACKEND", url)}
                self.lines += toml_text.format_table(
                    "[[witness]]",
                    keys | ({"transport_options": self.vault.protect_options(options)} if options else {}),
                )
                return
            why = _("backend de resultados «{kind}»: {why}", kind=clean(worker.result_backend, 40), why=why)
        (self.missing if worker else self.found)(_("Sin testigo ({why}): deciden los diarios.", why=why))
        self.lines += [
            "",
            _("# Un testigo confirma que una petición tuvo efecto; sin testigo, basta con que terminen sus tareas."),
        ]
        self.lines += ["# [[witness]]", '# sql = "SELECT task_id FROM jobs WHERE done"', '# database = "sqlite:///…"']

    def _add_processes(
        self, workers: Sequence[Worker], local: Mapping[str, LocalProcess], trace: Trace, launches: Mapping[int, Launch]
    ) -> None:
        added_tables: list[dict[str, str]] = []
        for worker in workers:
            node = clean(worker.node or worker.host, 80)
            if worker.is_alive is None:
                self.missing(_("No se encontró el proceso del trabajador {node}: está en un contenedor o en otra "
                               "máquina. Añada un [[process]] con las órdenes «stop», «kill», «start» y «exec»: "
                               "celery_proof/docs/es/diagnose.md tiene la receta para Compose.",
                               node=node))  # fmt: skip
            if worker.key not in local:
                continue
            keys, remark, is_complete, is_guess = describe.describe_worker(
                local[worker.key], self.folder, self.vault, self.ours, self.server, launch=launches.get(worker.pid)
            )
            if any(
                keys.get("command", 0) == other.get("command") and keys.get("cwd") == other.get("cwd")
                for other in added_tables
            ):
                continue  # a replica: the table finds one of them
            added_tables.append(keys)
            name = f"worker{len(added_tables) if len(added_tables) > 1 else ''}"
            table = toml_text.format_table("[[process]]", {"name": name, **keys}, {"": remark})
            if is_guess:
                self.missing(_("Trabajador {node}: PID {pid}. setproctitle ha borrado su entorno, así que «start» usa "
                               "las variables del servidor o de esta terminal: revíselas.",
                               node=node, pid=worker.pid) + f" {remark}")  # fmt: skip
                self.lines += table
            elif is_complete:
                self.found(_("Trabajador {node}: PID {pid}. {how}", node=node, pid=worker.pid,
                             how=_("Se reinicia con su mismo comando.") if "start" in keys else remark))  # fmt: skip
                self.lines += table
                if "wrapper" in keys:
                    self.found(_("Lo envuelve otro proceso («wrapper»), que recibe SIGTERM en un despliegue."))
            else:
                self.missing(_("No se sabe reiniciar el trabajador {node}: {why}. Complete «start» en su [[process]] "
                               "y quite los comentarios.", node=node, why=remark))  # fmt: skip
                self.lines += _comment_out(table)
        if all(worker.is_alive is False for worker in workers):
            self.missing(_("Ningún trabajador con diario atiende la cola {queue}. Arranque uno y repita con --force.",
                           queue=clean(", ".join(sorted(trace.queues)))))  # fmt: skip

    def _add_broker_process(
        self, workers: Sequence[Worker], trace: Trace, journals: Sequence[Path], *, is_given: bool
    ) -> None:
        described = broker_process.describe_broker(self._broker_url, self.folder, self.vault, self.ours)
        if described is None:
            return
        pid = described[0]
        keys = {"name": "broker", **described[1]}
        members = [(entry.host, entry.event.process) for entry in trace.entries if entry.event.kind == Kind.PUBLISHED]
        members += [(worker.host, worker.process) for worker in workers]
        members += [(beat.host, beat.process) for beat in read_beats(journals)]
        pids = [*(process.pid for process in self.server), *filter(None, starmap(machine.find_pid, members))]
        backends = [worker.result_backend_url for worker in workers]
        if why := broker_process.explain_doubt(
            self._broker_url, machine.list_family(pids), backends, is_given=is_given
        ):
            remark = _("Su [[process]] queda comentado: {why}. Quite los comentarios solo si «diagnose --prove» puede "
                       "matarlo y perder sus datos.", why=why)  # fmt: skip
            self.missing(_("Proceso del broker: PID {pid}. {how}", pid=pid, how=remark))
            self.lines += _comment_out(toml_text.format_table("[[process]]", keys, {"": remark}))
        else:
            remark = _("«diagnose --prove» lo mata, y puede perder sus datos. Borre esta tabla si otros lo usan.")
            self.found(_("Proceso del broker: PID {pid}. {how}", pid=pid, how=remark))
            self.lines += toml_text.format_table("[[process]]", keys, {"": remark})

    def _add_services(
        self, workers: Sequence[Worker], trace: Trace, journals: Sequence[Path], launches: Mapping[int, Launch]
    ) -> None:
        """Add the web server, and the relay that published for it."""
        others = {(worker.host, worker.process) for worker in workers}
        others |= {(beat.host, beat.process) for beat in read_beats(journals)}
        first = (entry for entry in trace.entries if entry.event.kind == Kind.PUBLISHED and not entry.event.parent)
        publishers = [publisher for entry in first if (publisher := (entry.host, entry.event.process)) not in others]
        pids = list(filter(None, starmap(machine.find_pid, publishers)))
        web, is_sure, relay = web_process.find_services(self.server, pids, journals)
        if web:
            doubt = "" if is_sure else _("no consta que sea el servidor de esta aplicación")
            remark = _("«diagnose --prove» lo mata entre cada dos efectos de una petición, y lo reinicia.")
            self._add_service("web", _("Servidor web"), web, remark, doubt, launches=launches)
        else:
            how = _("No se encontró el proceso del servidor web, así que «diagnose --prove» no lo examinará. Añada un "
                    "[[process]] llamado «web», con «start»; si está en un contenedor, también con «stop», «kill» y "
                    "«exec» (celery_proof/docs/es/diagnose.md).")  # fmt: skip
            self.missing(how)
            example = {"name": "web", "pid_file": "web.pid", "part": "group", "start": "…"}
            self.lines += _comment_out(toml_text.format_table("[[process]]", example, {"": how}))
        if relay:
            self.has_relay = True
            doubt = "" if web and is_sure else _("no consta que publique para el servidor de esta aplicación")
            remark = _("Publicó la tarea en lugar del servidor, como con un outbox. «diagnose --prove» lo reinicia.")
            self._add_service("relay", _("Proceso que publica"), relay, remark, doubt, launches=launches)

    def _add_service(
        self, name: str, title: str, process: LocalProcess, remark: str, doubt: str, *, launches: Mapping[int, Launch]
    ) -> None:
        if web_process.has_title(process):
            recovered = recover_process(process, web_process.find_launch(process, launches), [self.ours])
            plan = describe.describe_titled_process(process, recovered, self.folder, self.vault, self.ours)
        else:
            plan = describe.describe_process(process, self.folder, self.vault, self.ours, locator=None)
        if plan.is_guess:
            remark += " " + _("setproctitle ha borrado su entorno: revise las variables de «start».")
        if why := doubt or ("" if plan.is_complete else plan.remark):
            remark += " " + _("Su [[process]] queda comentado: {why}. Revise «start» y quite los comentarios.", why=why)
        else:
            remark = f"{remark} {plan.remark}".strip()
        table = toml_text.format_table("[[process]]", {"name": name, **plan.keys}, {"": remark})
        (self.missing if why or plan.is_guess else self.found)(f"{title}: PID {process.pid}. {remark}")
        self.lines += _comment_out(table) if why else table

    def _add_load(self, trace: Trace, workers: Sequence[Worker]) -> None:
        slots = sum(
            1 if candidate.pool == "solo" else candidate.concurrency or 1
            for candidate in workers
            if candidate.is_alive is not False
        )
        work = max(trace.work, DEADLINE if trace.unfinished else 0.001)
        rate = min(_FASTEST, _UTILISATION * max(slots, 1) / work)
        load = {
            "rate": f"{int(rate)}/s" if rate >= 1 else f"{max(1, int(rate * 60))}/min",
            "duration": f"{min(300, max(30, ceil(10 / rate)))}s",
        }
        self.lines += toml_text.format_table(
            "[load]", load, {"": _("Como mucho, la mitad de lo que atienden los trabajadores.")}
        )
        deadline = {"deadline": f"{ceil(4 * work)}s"} if 4 * work > DEADLINE else {}
        self.lines += toml_text.format_table("[require]", {"that": ["service>=99%", "lost==0"], **deadline})


def _classify_tasks(trace: Trace) -> dict[str, list[str]]:
    """Return `long_tasks` and `brief_tasks` for the tasks that ran to their end; nothing if none did."""
    events = sorted((entry.event for entry in trace.entries), key=lambda event: int(event.time))
    timed_tasks = set()
    long_tasks = set()
    for run in Deliveries(events):
        if run.start and run.end and run.end.kind == Kind.FINISHED and not run.name.startswith("celery."):
            timed_tasks.add(run.name)
            if int(run.end.time) - int(run.start.time) >= LONG_RUN * SECOND:
                long_tasks.add(run.name)
    return {"long_tasks": sorted(long_tasks), "brief_tasks": sorted(timed_tasks - long_tasks)} if timed_tasks else {}


def _find_local(workers: Sequence[Worker]) -> dict[str, LocalProcess]:
    return {worker.key: LocalProcess.of(worker.pid) for worker in workers if worker.is_alive}


def _find_launches(paths: Sequence[Path]) -> dict[int, Launch]:
    return {pid: launch for launch in read_launches(paths) if (pid := machine.find_pid(launch.host, launch.process))}


def _comment_out(table: Iterable[str]) -> list[str]:
    return [line if line[:1] in "#" else f"# {line}" for text in table for line in text.split("\n")]
