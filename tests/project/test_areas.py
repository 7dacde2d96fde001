"""Every file has its areas, and a change selects the tests of those areas."""

import re
import shutil
import subprocess

import pytest

from comun.installation import ROOT
from tests.areas import AREAS, TABLE, Project, SelectionError, list_imported_names, list_source_files
from tests.support.waiting import missing

SAMPLE_TABLE = """
core/                          all
core/locale/                   project  # the nearest folder counts
shop/                          load
watch/                         targets suite
NEWS.md                        none
tests/areas.txt                none
tests/unit/                    project
tests/acceptance/test_load.py  load
tests/acceptance/test_up.py    suite
tests/unit/test_alerts.py      targets
"""
SAMPLE_FILES = {
    TABLE: SAMPLE_TABLE,
    ".gitignore": "runs/",
    "NEWS.md": "",
    "core/ids.py": "",
    "core/locale/en.po": "",
    "shop/cart.py": "def add(): ...",
    "watch/alerts.py": "",
    "tests/conftest.py": 'pytest_plugins = ["tests.support.plugin"]',
    "tests/acceptance/conftest.py": "",
    "tests/acceptance/test_load.py": "from tests.support import (\n    other,\n    stub,\n)",
    "tests/acceptance/test_up.py": "from tests.unit.test_ids import make_id\nfrom tests.support.shops.plan import Plan",
    "tests/unit/test_alerts.py": "from tests.support.stubborn import Mule",
    "tests/unit/test_ids.py": "",
    "tests/support/plugin.py": "",
    "tests/support/stub.py": 'APP = "tests.support.app"',
    "tests/support/stubborn.py": "",
    "tests/support/app.py": "",
    "tests/support/unnamed.py": "",
    "tests/support/shops/steps.toml": "",
}
EXTENDED_MARK = "pytest.mark." + "extended"  # in two parts, or this file would count as extended
EVERY_TEST = {"load", "up", "alerts", "ids"}


class Repository:
    """A small project whose files are all committed."""

    def __init__(self, root):
        self.root = root
        for path, text in SAMPLE_FILES.items():
            self.append(path, text)
        self.run_git("init")
        self.commit()

    def append(self, path, text="\n# edited\n"):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        with (self.root / path).open("a", encoding="utf-8") as file:
            file.write(text)

    def run_git(self, *words):
        settings = ("-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false")
        subprocess.run(["git", *settings, *words], cwd=self.root, check=True, capture_output=True)

    def commit(self):
        self.run_git("add", "--all")
        self.run_git("commit", "--message=change")

    def select(self, since="HEAD"):
        """Return the selected test files by their short names: `up` for test_up.py."""
        files = Project(self.root).select_changes(since).test_files
        return {path.rpartition("/test_")[2].removesuffix(".py") for path in files}


@pytest.fixture
def repository(tmp_path):
    if shutil.which("git") is None:
        missing("git is not installed")
    return Repository(tmp_path)


@pytest.fixture(scope="module")
def project():
    return Project(ROOT)


@pytest.fixture(scope="module")
def sources():
    packages = [path.parent.name for path in ROOT.glob("*/__init__.py")]
    return {file.relative_to(ROOT).as_posix() for file in list_source_files(ROOT, packages)}


def test_every_source_file_and_test_file_has_an_area(project, sources):
    assert [path for path in (*sources, *project.list_test_files()) if not project.find_areas(path)] == []


def test_a_module_shares_an_area_with_each_module_and_extended_file_that_imports_it(project, sources):
    """Otherwise its change would select no test of the importer. Tools may import anything."""
    importers = [path for path in sources if not re.search(r"^benchmarks/|^tools/", path)]
    gaps = []
    for importer in (*importers, *project.list_extended_files()):
        names = list_imported_names((ROOT / importer).read_text(encoding="utf-8"))
        for module in sources & {name.replace(".", "/") + ".py" for name in names}:
            if project.find_areas(module).isdisjoint(project.find_areas(importer)):
                gaps.append(f"{importer} imports {module}")
    assert not gaps, "\n".join(sorted(gaps))


@pytest.mark.parametrize(
    ("folder", "use"),
    [("docs", 'ROOT / "docs'), ("docs", "mark.page("), ("examples", 'ROOT / "examples'), ("deploy", 'ROOT / "deploy')],
)
def test_an_extended_file_has_an_area_of_the_folder_that_it_reads(project, folder, use):
    readers = {path for path in project.list_extended_files() if use in (ROOT / path).read_text(encoding="utf-8")}
    assert readers
    assert readers - project.select_areas(project.areas_by_path[f"{folder}/"]) == set()


def test_every_row_names_a_file_or_folder_that_exists(project):
    assert [path for path in project.areas_by_path if not (ROOT / path).exists()] == []
    assert [path for path in project.areas_by_path if (ROOT / path).is_dir() != path.endswith("/")] == []


def test_every_area_has_extended_tests(project):
    assert {area for path in project.list_extended_files() for area in project.find_areas(path)} == set(AREAS)


def test_a_helper_of_one_area_does_not_select_the_others(project):
    """Code that every test loads, such as conftest.py, must not name such a helper, even in a comment."""
    users = project.list_tests_using(["celery_proof/tests/support/crash_app.py"])
    assert "celery_proof/tests/acceptance/test_crash_proof.py" in users
    assert "tests/acceptance/test_up.py" not in users


def test_the_proof_has_the_files_whose_names_do_not_say_so(project):
    names = ("real_errors", "generated_errors", "shared_work", "postponed_tasks", "recorder_start")
    assert {f"celery_proof/tests/acceptance/test_{name}.py" for name in names} <= project.select_areas({"proof"})


def test_the_shared_code_has_all_areas_but_its_catalogues_do_not(project):
    for file in (ROOT / "comun").rglob("*.py"):
        assert project.find_areas(file.relative_to(ROOT).as_posix()) == set(AREAS)
    assert project.find_areas("comun/i18n/locale/en/LC_MESSAGES/suite.po") == {"project"}


@pytest.mark.parametrize(
    ("path", "selected"),
    [
        ("shop/cart.py", {"load"}),
        ("shop/new/año 2.py", {"load"}),  # not yet known to git, which would also quote its name
        ("watch/alerts.py", {"alerts", "up"}),
        ("core/ids.py", EVERY_TEST),
        ("core/locale/en.po", {"ids"}),
        ("NEWS.md", set()),
        ("runs/summary.json", set()),  # ignored by git
        ("tests/acceptance/test_load.py", {"load"}),
        ("tests/unit/test_ids.py", {"ids", "up"}),  # another test imports it
        ("tests/support/stub.py", {"load"}),  # and not the user of `stubborn`
        ("tests/support/app.py", {"load"}),  # a helper names it in a string
        ("tests/support/shops/steps.toml", {"up"}),  # a file of a helper's package
        ("tests/support/unnamed.py", EVERY_TEST),  # its users are unknown
        ("tests/acceptance/conftest.py", {"load", "up"}),
        ("tests/support/plugin.py", EVERY_TEST),  # through conftest.py
    ],
)
def test_a_changed_file_selects_its_tests(repository, path, selected):
    repository.append(path)
    assert repository.select() == selected


def test_committed_staged_and_unstaged_changes_count_together(repository):
    repository.append("shop/cart.py")
    repository.commit()
    repository.append("core/locale/en.po")
    repository.run_git("add", "--all")
    repository.append("tests/unit/test_alerts.py")

    assert repository.select("HEAD~1") == {"load", "ids", "alerts"}
    assert repository.select("HEAD") == {"ids", "alerts"}


def test_later_commits_of_another_branch_are_not_our_changes(repository):
    repository.run_git("checkout", "-b", "theirs")
    repository.append("core/ids.py")
    repository.commit()
    repository.run_git("checkout", "-b", "ours", "HEAD~1")
    repository.append("shop/cart.py")
    repository.commit()

    assert repository.select("theirs") == {"load"}


def test_a_moved_file_selects_its_old_areas_and_its_new_ones(repository):
    repository.run_git("mv", "shop/cart.py", "watch/cart.py")
    assert repository.select() == {"load", "alerts", "up"}


def test_a_package_that_was_deleted_with_its_row_selects_everything(repository):
    repository.run_git("rm", "-r", "shop")
    (repository.root / TABLE).write_text(SAMPLE_TABLE.replace("shop/", "# shop/"))
    assert repository.select() == EVERY_TEST


def test_a_deleted_test_selects_only_the_tests_that_imported_it(repository):
    repository.run_git("rm", "tests/unit/test_ids.py", "tests/acceptance/test_load.py")
    assert repository.select() == {"up"}


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("billing/__init__.py", ""),
        ("tests/acceptance/test_billing.py", ""),
        ("tests/unit/test_billing.py", f"pytestmark = {EXTENDED_MARK}"),  # its folder's row is not enough
    ],
)
def test_a_new_package_or_extended_file_without_areas_is_refused_by_name(repository, path, text):
    repository.append(path, text)
    with pytest.raises(SelectionError, match=f"{path} has no areas"):
        repository.select()


@pytest.mark.parametrize("row", ["billing/", "billing/ prof", "shop/ suite"])
def test_a_row_without_a_known_area_or_a_second_row_is_refused(repository, row):
    repository.append(TABLE, row)
    with pytest.raises(SelectionError, match=f"{TABLE}: {row.split()[0]}"):
        repository.select()


@pytest.mark.parametrize("since", ["nowhere", "shop", "--cached", "HEAD..HEAD"])
def test_anything_but_a_commit_is_refused(repository, since):
    with pytest.raises(SelectionError, match=f"SINCE needs a commit .* not '{since}'"):
        repository.select(since)


def test_the_selection_says_which_files_caused_each_area(repository):
    for path in ("shop/cart.py", "shop/pay.py", "watch/alerts.py"):
        repository.append(path)
    assert Project(repository.root).select_changes("HEAD").describe() == [
        "load: shop/cart.py and 1 more",
        "suite: watch/alerts.py",
        "targets: watch/alerts.py",
    ]
