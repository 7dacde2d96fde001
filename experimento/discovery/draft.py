"""Assemble the tables of an experiment file from what one request showed, with a note for everything missing."""

import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import ceil
from pathlib import Path
from string import ascii_lowercase
from typing import Any

from comun.i18n.language import _
from comun.inputs.variables import escape_literal
from comun.installation import accounting_install_command
from comun.messages import DEADLINE
from comun.secrets import mask_url
from comun.text import clean
from experimento.discovery import addresses, broker_process, restart, toml_text
from experimento.discovery.machine import LocalProcess, make_relative
from experimento.discovery.vault import Vault, holds_secret
from experimento.journal.trace import Trace
from experimento.journal.worker_records import is_running, read_workers
from experimento.journal.workers import Worker, select_current_workers
from experimento.runs.latency import END_TO_END, GET
from experimento.system.schema import derive_hop_name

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
    _broker_url: str = field(default="", init=False, repr=False)  # empty unless it answers

    def add_application(
        self, trace: Trace, folders: Sequence[Path], given: Sequence[Path], broker: str, options: Mapping[str, Any]
    ) -> None:
        """Add the tables for a request's `trace` in the watched `folders`. The other arguments are the user's."""
        by_folder = {folder: select_current_workers(read_workers([folder])) for folder in folders}
        workers = _find_serving_workers(trace, by_folder)
        brokers = {_identify_broker(worker) for worker in workers if worker.broker_url}
        peers = [
            folder
            for folder in folders
            if brokers & {_identify_broker(candidate) for candidate in by_folder[folder] if candidate.is_alive}
        ]
        local = {worker.key: LocalProcess.of(worker.pid) for worker in workers if worker.is_alive}
        journals = [make_relative(path, self.folder) for path in dict.fromkeys([*trace.folders, *peers, *given])]
        self.found(_("Diarios: {folders}", folders=clean(", ".join(journals))))
        app = self._find_broker(workers, [*local.values(), *self.server], broker, options)
        self.lines += toml_text.format_table(
            "[app]", {**app, "journals": journals[0] if len(journals) == 1 else journals}
        )
        self._add_hops(trace)
        self._add_witness(trace, workers, local)
        self._add_processes(workers, local, trace)
        self._add_broker_process()
        self._add_load(trace, workers)
        if any(not worker.node for worker in workers):
            self.missing(_("Un trabajador no registra su configuración, que «diagnose» necesita. Actualice "
                           "celery_accounting en su entorno y reinícielo: {command}",
                           command=accounting_install_command()))  # fmt: skip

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
        if url or explicit_url:
            text = self._protect_url(_BROKER, url or explicit_url)
        elif recorded:  # the file stays valid, and `check` says what is wrong with this address
            text = (
                self._protect_url(_BROKER, candidates[0])
                if holds_secret(candidates[0])
                else f"${{{_BROKER}:-{candidates[0]}}}"
            )
        else:
            text = f"${{{_BROKER}}}"
        return {"broker": text, **({"transport_options": self._protect_options(options)} if options else {})}

    def _protect_url(self, name: str, url: str) -> str:
        return self.vault.variable(name, url) if holds_secret(url) else escape_literal(url)

    def _protect_options(self, options: Mapping[str, Any]) -> dict[str, Any]:
        return {
            name: self._protect_options(value) if isinstance(value, dict)
            else self.vault.variable(name, value) if isinstance(value, str) and "password" in name
            else value
            for name, value in options.items()
            if value is not None
        }  # fmt: skip

    def _add_hops(self, trace: Trace) -> None:
        hops, used_names = trace.hops, {GET, END_TO_END}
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
        if trace.unfinished:
            self.missing(_("No terminó {task}, así que pueden faltar las tareas que le siguen. Compruebe que un "
                           "trabajador con diario atiende su cola, o alargue --wait.",
                           task=clean(", ".join(trace.unfinished))))  # fmt: skip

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
                    "[[witness]]", keys | ({"transport_options": self._protect_options(options)} if options else {})
                )
                return
            why = _("backend de resultados «{kind}»: {why}", kind=clean(worker.result_backend, 40), why=why)
        (self.missing if worker else self.found)(_("Sin testigo ({why}): deciden los diarios.", why=why))
        self.lines += [
            "",
            _("# Un testigo confirma que una petición tuvo efecto; sin testigo, basta con que terminen sus tareas."),
        ]
        self.lines += ["# [[witness]]", '# sql = "SELECT task_id FROM jobs WHERE done"', '# database = "sqlite:///…"']

    def _add_processes(self, workers: Sequence[Worker], local: Mapping[str, LocalProcess], trace: Trace) -> None:
        added_tables: list[dict[str, str]] = []
        for worker in workers:
            node = clean(worker.node or worker.host, 80)
            if worker.is_alive is None:
                self.missing(_("No se encontró el proceso del trabajador {node}: está en un contenedor o en otra "
                               'máquina. Añada un [[process]] con container = "NOMBRE" y start = "docker start '
                               'NOMBRE".', node=node))  # fmt: skip
            if worker.key not in local:
                continue
            keys, remark, is_complete, is_guess = restart.describe_worker(
                local[worker.key], self.folder, self.vault, self.ours, self.server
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
                               node=node, pid=worker.pid))  # fmt: skip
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
                self.lines += [line if line[:1] in "#" else f"# {line}" for line in table]
        if all(worker.is_alive is False for worker in workers):
            self.missing(_("Ningún trabajador con diario atiende la cola {queue}. Arranque uno y repita con --force.",
                           queue=clean(", ".join(sorted(trace.queues)))))  # fmt: skip

    def _add_broker_process(self) -> None:
        if described := broker_process.describe_broker(self._broker_url, self.folder, self.vault, self.ours):
            remark = _("«diagnose --prove» lo mata, y puede perder sus datos. Borre esta tabla si otros lo usan.")
            self.found(_("Proceso del broker: PID {pid}. {how}", pid=described[0], how=remark))
            self.lines += toml_text.format_table("[[process]]", {"name": "broker", **described[1]}, {"": remark})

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


def _find_serving_workers(trace: Trace, by_folder: Mapping[Path, Sequence[Worker]]) -> list[Worker]:
    """Return the workers that received the request's tasks, and those that consume the same queues of that broker."""
    recorded = {worker.key: worker for workers in by_folder.values() for worker in workers}
    receivers = [
        recorded.get(f"{host}/{process}") or _make_unrecorded_worker(host, process)
        for host, process in sorted(trace.receivers)
    ]
    known = receivers or [worker for folder in trace.folders for worker in by_folder[folder]]
    brokers = {_identify_broker(worker) for worker in known}
    peers = [
        candidate
        for candidate in recorded.values()
        if _identify_broker(candidate) in brokers and trace.queues & {*candidate.queues}
    ]
    stopped = [replace(worker, is_alive=False) for worker in known[:1]]  # still names the broker
    return list({worker.key: worker for worker in (*receivers, *peers)}.values()) or stopped


def _make_unrecorded_worker(host: str, process: str) -> Worker:
    """Describe a worker whose version of celery_accounting records no settings."""
    return Worker(host, process, is_alive=is_running(process) if host == socket.gethostname() else None)


def _identify_broker(worker: Worker) -> tuple[str, str]:
    return worker.broker_url.replace("localhost", "127.0.0.1"), str(worker.broker_options.get("global_keyprefix") or "")
