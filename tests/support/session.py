"""A pytest plugin with the set-up of every test: options, order, shared servers and a temporary directory."""

import gc
import os
import signal
import sys
import tempfile
import threading
from collections.abc import Generator, Iterator
from importlib import import_module
from multiprocessing import current_process
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from experimento.output.echo_masking import SentValues
from tests.support import shared
from tests.support.redis_version import cache_redis_version

TIERS = {"acceptance": 0, "integration": 1, "simulated": 2, "project": 3, "unit": 4}  # longest files first


def _check_iri_syntax(rule: str, text: str) -> bool:
    if isinstance(sys.modules["rfc3987_syntax"], SimpleNamespace):
        del sys.modules["rfc3987_syntax"]
    return import_module("rfc3987_syntax").is_valid_syntax(rule, text)


# jsonschema imports this parser, which takes three seconds to build its grammars. Import it on first use instead.
sys.modules["rfc3987_syntax"] = SimpleNamespace(is_valid_syntax=_check_iri_syntax)

cache_redis_version()
gc.disable()  # during test collection, which creates little garbage


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--write-docs", action="store_true", help="write the output of the manual's commands into it")
    parser.addoption("--pages", default="", help="run only the tests of these pages of the manual: NAME,NAME")
    parser.addoption("--live", action="store_true", help="run the proofs of the tests that are marked `recorded`")


def pytest_configure(config: pytest.Config) -> None:
    """Reject a wrong path before the parallel workers start, since they would not report it."""
    for argument in config.args:
        if not (config.invocation_params.dir / argument.partition("::")[0]).exists():
            raise pytest.UsageError(f"file or directory not found: {argument}")


def pytest_sessionstart(session: pytest.Session) -> None:
    """In CI, give each parallel worker its own share of the CPU.

    Linux divides the CPU among sessions first (autogroup), and each role of a suite has its own session. In a common
    one, the commands of all tests together would get as much as one role. Outside CI, Ctrl-C must reach the workers.
    """
    if hasattr(session.config, "workerinput") and os.environ.get("CI") and sys.platform == "linux":
        os.setsid()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, exitstatus: int) -> None:
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and not terminalreporter.config.getoption("since"):
        terminalreporter.line("`make test ALL=1` includes the extended tests, and `make faults` runs the slow ones.")


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Let one parallel worker per core collect at a time, so that the later ones find the bytecode of the first."""
    if not hasattr(session.config, "workerinput") or os.name == "nt":
        return (yield)
    import fcntl

    worker = int(session.config.workerinput["workerid"].removeprefix("gw"))
    core = worker % (os.cpu_count() or 1)
    shared_folder = Path(session.config.getoption("basetemp")).parent
    with (shared_folder / f"collection-{core}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return (yield)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if metafunc.definition.get_closest_marker("page") and metafunc.config.getoption("write_docs"):
        metafunc.parametrize("page", ["es", "en"], indirect=True)


@pytest.fixture
def page(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[object]:
    """The page of the manual that the test's `page` mark names: see tests/support/manual.py."""
    mark, write = request.node.get_closest_marker("page"), request.config.getoption("write_docs")
    open_page = import_module("tests.support.manual").open_page
    with open_page(*mark.args, getattr(request, "param", "es"), tmp_path, write=write, **mark.kwargs) as opened:
        yield opened


@pytest.hookimpl(wrapper=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> Generator[None, object, object]:
    """Finish the page of a test that has passed."""
    result = yield
    if pyfuncitem.get_closest_marker("page"):
        pyfuncitem.funcargs["page"].finish(write=pyfuncitem.config.getoption("write_docs"))
    return result


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select the tests of `--pages`. In a parallel run, start the long files first, so that workers end together."""
    if pages := config.getoption("pages"):
        items[:] = [item for item in items if any(m.args[0] in pages.split(",") for m in item.iter_markers("page"))]
    if hasattr(config, "workerinput"):
        _order_files(items)


def _order_files(items: list[pytest.Item]) -> None:
    long_files = {item.path for item in items if item.get_closest_marker("extended")}
    files_with_suite = {item.path for item in items if "take_suite" in item.fixturenames}
    # The sorts are stable, so the last one counts most.
    items.sort(key=lambda item: item.path not in long_files)
    items.sort(key=lambda item: item.path in files_with_suite)  # together, because an idle suite takes CPU too
    items.sort(key=lambda item: TIERS.get(item.nodeid.partition("tests/")[2].partition("/")[0], 0))
    items.sort(key=lambda item: not item.get_closest_marker("early"))


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop() -> None:
    """Exclude the objects created during test collection from garbage collection, and re-enable it."""
    gc.freeze()
    gc.set_threshold(20_000)  # allocations between collections; simulations and syntax trees build many objects
    gc.enable()


@pytest.fixture(scope="session", autouse=True)
def _ctrl_c() -> None:
    """Restore SIGINT for child processes: a shell ignores it for background jobs."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(scope="session", autouse=True)
def _temporary_directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Give the session and its subprocesses a private temporary directory.

    Killed processes do not clean up: a killed API leaves multiprocessing's `pymp-…` folder behind.
    """
    tmp_path_factory.getbasetemp()  # create it outside: pytest keeps the last three for debugging
    with pytest.MonkeyPatch.context() as patch, tempfile.TemporaryDirectory(prefix="suite-") as own:
        patch.setenv("TMPDIR", own)
        patch.setattr(tempfile, "tempdir", own)
        patch.setitem(current_process()._config, "tempdir", own)  # else multiprocessing makes one, and removes it later
        yield


@pytest.fixture(scope="session", autouse=True)
def _shared_servers(
    _temporary_directory: None, tmp_path_factory: pytest.TempPathFactory, worker_id: str
) -> Iterator[None]:
    folder = tmp_path_factory.getbasetemp()
    with shared.open_session(folder if worker_id == "master" else folder.parent):
        yield


@pytest.fixture(scope="module", autouse=True)
def _release_journals() -> Iterator[None]:
    """Release the journal files that a module's tests wrote in this process, as a load that publishes tasks does.

    A `Journal` keeps its file open for life. `init` would take that file for the journal of any server that a later
    test runs in this process, and wait ten seconds for an event in it.
    """
    yield
    with Path(os.devnull).open("wb") as null:
        for file in psutil.Process().open_files():
            if file.path.endswith(".tsv"):
                # The journal still has the descriptor's number, so no other file may get it.
                os.dup2(null.fileno(), file.fd, inheritable=False)


@pytest.fixture(autouse=True)
def _own_secrets(monkeypatch: pytest.MonkeyPatch) -> None:
    """Forget the secrets that a test registers, which could be ordinary words in the next one."""
    monkeypatch.setattr("comun.secrets._registered", {})
    monkeypatch.setattr("experimento.output.echo_masking._sent", SentValues())


@pytest.fixture
def caplog(caplog: pytest.LogCaptureFixture) -> Iterator[pytest.LogCaptureFixture]:
    """Ignore the retries of daemon threads from earlier tests, which go on for as long as their broker is gone."""
    earlier = set(threading.enumerate()) - {threading.current_thread()}
    own_records = SimpleNamespace(
        filter=lambda record: record.name != "comun.store.retry" or threading.current_thread() not in earlier
    )
    with caplog.filtering(own_records):
        yield caplog
