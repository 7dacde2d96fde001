"""Find the processes that a proof has left stopped, so that its report can begin with them."""

from collections.abc import Collection
from contextlib import suppress

from celery_proof.diagnosis.model import StoppedProcess
from celery_proof.proof.results import ProofResults
from celery_proof.proof.under_load import list_running_processes
from comun.errors import ConfigurationError
from comun.inputs import toml_reader
from experimento.output.command_masking import mask_command
from experimento.processes.instance import BROKER, is_broker_up
from experimento.system.reading import System


def list_stopped_processes(
    system: System, initially_running: Collection[str], results: ProofResults
) -> tuple[StoppedProcess, ...]:
    """Return the processes that failed their last start, or that are gone for another reason."""
    gone = set(initially_running) - list_running_processes(system)
    if BROKER in gone and is_broker_up(system):  # only its table no longer finds it
        gone.remove(BROKER)
    names = [process.name for process in system.tables.process if process.part != "child"]  # a worker replaces those
    stopped_names = [name for name in names if name in gone or name in results.start_failures]
    return tuple(
        StoppedProcess(name, _explain_stop(name, results), _read_start(system, name)) for name in stopped_names
    )


def _explain_stop(name: str, results: ProofResults) -> str:
    """Return why a process did not start after a trial, or else the error of a kill under load."""
    load_errors = [proof.error for proof in results.proofs if proof.error and proof.fault.startswith(f"{name}-")]
    return results.start_failures.get(name) or next(iter(load_errors), "")


def _read_start(system: System, name: str) -> str:
    """Return a table's `start` as the file spells it. That of `system` has the values of its variables."""
    with suppress(ConfigurationError):  # the file was edited during the proof
        document = toml_reader.parse(toml_reader.read(system.file), system.file)
        for table in document.get("process", ()):
            if table.get("name") == name:
                return mask_command(str(table.get("start", "")))
    return ""
