"""A pytest plugin: with `--dist each --split-files`, each worker collects and runs only its share of the files.

Otherwise every worker imports every file, so that it can take whichever comes next. That pays off only for long files.
Name only folders with this option: every worker collects a file that is named.
"""


class WorkerShare:
    def __init__(self, config):
        number = int(config.workerinput["workerid"].removeprefix("gw"))
        files = sorted(
            file for folder in config.getini("testpaths") for file in config.rootpath.glob(f"{folder}/**/test_*.py")
        )
        own_files = files[number :: config.workerinput["workercount"]]
        self._other_files = set(files).difference(own_files)

    def pytest_ignore_collect(self, collection_path):
        return True if collection_path in self._other_files else None


class TotalCount:
    """xdist takes the last worker's tests for all, which would spoil the progress and could give "no tests ran"."""

    def __init__(self):
        self._total = 0

    def pytest_sessionstart(self, session):
        self._session = session

    def pytest_xdist_node_collection_finished(self, ids):
        self._total += len(ids)

    def pytest_runtest_logstart(self):
        self._session.testscollected = self._total


def pytest_addoption(parser):
    parser.addoption("--split-files", action="store_true", help="with --dist each: give each file to one worker")


def pytest_configure(config):
    if not config.getoption("split_files"):
        return
    if hasattr(config, "workerinput"):
        config.pluginmanager.register(WorkerShare(config))
    elif config.getoption("numprocesses"):
        config.pluginmanager.register(TotalCount())
