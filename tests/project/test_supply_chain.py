"""What ships is known to the byte: packages locked with hashes, files of others with checksums, one list of both."""

import hashlib
import json
import re
import sys
import tomllib
from importlib.metadata import PackageNotFoundError, packages_distributions, requires
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from comun import pythons
from experimento import bootstrap
from tests.areas import list_source_files
from tools import sbom

ROOT = Path(__file__).parents[2]
CODE = (
    "celery_accounting",
    "comun",
    "observatorio",
    "monitor",
    "plataforma_de_mensajes",
    "receptor_de_callcenter",
    "log_manager",
    "experimento",
    "celery_proof",
)
LOCKS = ("requirements.lock", "requirements-dev.txt")
as_shipped = pytest.mark.extended  # in the gate, and not in `make test`, which must pass with a student's packages
NEEDED_BY_HAND = {"locust"}  # the load of several machines; `locustfile.py` is for those who have it


def list_pins(name: str) -> list[tuple[str, str]]:
    """Each package of a lock and its version; twice if the version depends on the Python."""
    pins = re.findall(r"^([\w.-]+)(?:\[[\w,-]+\])?==(\S+)", (ROOT / name).read_text(), re.MULTILINE)
    return [(canonicalize_name(package), version) for package, version in pins]


def locked(name: str) -> dict[str, str]:
    """Each package of a lock and its version for the newest Python."""
    return dict(list_pins(name))


def extras(name: str) -> dict[str, set[str]]:
    """Each package of a lock and the extras with which it stands there."""
    pins = re.findall(r"^([\w.-]+)(?:\[([\w,-]+)\])?==", (ROOT / name).read_text(), re.MULTILINE)
    return {canonicalize_name(package): set(filter(None, named.split(","))) for package, named in pins}


def needs(package: str, with_extras: set[str]) -> list[Requirement]:
    """What an installed package asks for on this machine; nothing of one that other platforms have."""
    try:
        asked = [Requirement(line) for line in requires(package) or []]
    except PackageNotFoundError:
        return []
    chosen = [{"extra": extra} for extra in with_extras | {""}]
    return [each for each in asked if not each.marker or any(each.marker.evaluate(extra) for extra in chosen)]


def asked_for(name: str) -> list[Requirement]:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())
    lines = declared["project"]["dependencies"]
    if name == "requirements-dev.txt":
        lines += declared["dependency-groups"]["dev"] + declared["project"]["optional-dependencies"]["chaos"]
    return [Requirement(line) for line in lines]


def imported() -> set[str]:
    """The top-level names that the program imports and neither it nor Python brings."""
    paths = [ROOT / "test_monitor.py", *list_source_files(ROOT, CODE)]
    line = re.compile(r"^ *(?:from (\w+)[\w.]* import |import (\w+))", re.MULTILINE)
    names = {one or other for path in paths for one, other in line.findall(path.read_text())}
    return names - sys.stdlib_module_names - set(CODE)


@pytest.mark.parametrize("name", LOCKS)
@as_shipped
def test_every_line_of_a_lock_is_one_version_with_its_hashes(name: str) -> None:
    text = re.sub(r"^ *#.*\n", "", (ROOT / name).read_text(), flags=re.MULTILINE)
    entry = r"[\w.-]+(?:\[[\w,-]+\])?==\S+(?: ; [^\\\n]+)? \\\n(?: +--hash=sha256:[0-9a-f]{64}(?: \\)?\n)+"
    assert re.sub(entry, "", text).strip() == "--only-binary orjson"


@pytest.mark.parametrize("name", LOCKS)
@as_shipped
def test_a_lock_holds_what_was_asked_for_in_that_version(name: str) -> None:
    pins = locked(name)
    assert [each for each in asked_for(name) if pins[canonicalize_name(each.name)] not in each.specifier] == []


@pytest.mark.parametrize("name", LOCKS)
@as_shipped
def test_a_lock_names_every_extra_that_its_packages_ask_for(name: str) -> None:
    """Without it pip 23 looks for the newest `package[extra]`, which is no longer the locked one after a release."""
    locked_extras = extras(name)
    missing = {
        f"{package} asks for {each}"
        for package, chosen in locked_extras.items()
        for each in needs(package, chosen)
        if not each.extras <= locked_extras[canonicalize_name(each.name)]
    }
    assert missing == set()


def test_the_locks_of_the_tests_pin_what_their_groups_ask_for():
    groups = tomllib.loads((ROOT / "tests/locks/pyproject.toml").read_text())["dependency-groups"]
    assert groups.keys() - {path.stem for path in ROOT.glob("tests/locks/*.txt")} == {"application"}  # only included
    for name in groups.keys() - {"application"}:
        pins = locked(f"tests/locks/{name}.txt")
        for requirement in (Requirement(line) for line in groups[name] if isinstance(line, str)):
            assert pins[canonicalize_name(requirement.name)] in requirement.specifier, name


@as_shipped
def test_what_runs_and_what_tests_have_the_same_versions() -> None:
    assert set(list_pins("requirements.lock")) <= set(list_pins("requirements-dev.txt"))


@as_shipped
def test_the_requirements_are_the_locks_pins_with_their_markers_and_no_hashes() -> None:
    pins = re.findall(r"^(\w.*) \\$", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
    lines = (ROOT / "requirements.txt").read_text().splitlines()
    assert [line for line in lines if not line.startswith("#")] == ["--only-binary orjson", *pins]


def test_the_installer_and_the_package_admit_the_same_pythons() -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["requires-python"]
    assert declared == f">=3.{pythons.OLDEST[1]},<3.{pythons.NEWEST[1] + 1}"


@as_shipped
def test_every_imported_distribution_is_declared() -> None:
    known, pins = packages_distributions(), {canonicalize_name(each.name) for each in asked_for("requirements.lock")}
    optional = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    pins |= {canonicalize_name(Requirement(line).name) for line in optional["chaos"]}  # only `chaos run` uses it
    names = imported() - NEEDED_BY_HAND - {"pydantic_core"}  # pydantic pins its own core
    assert names
    assert {name for name in names if not {canonicalize_name(each) for each in known.get(name, [])} & pins} == set()


def test_everything_that_installs_insists_on_the_hashes() -> None:
    assert "--require-hashes" in bootstrap.PIP_OPTIONS
    installs = re.findall(r"pip install .*-r .*", (ROOT / "Dockerfile").read_text())
    assert installs
    assert [line for line in installs if "--require-hashes" not in line] == []


def test_every_vendored_file_is_the_one_that_was_taken() -> None:
    lines = (ROOT / "deploy" / "vendored.sha256").read_text().splitlines()
    known = {path: digest for digest, path in (line.split("  ") for line in lines if not line.startswith("#"))}
    found = {str(path.relative_to(ROOT)) for where in (*CODE, "tests") for path in (ROOT / where).rglob("vendor/*")}
    assert known.keys() == found
    assert len({*known.values()}) == len(known)  # none stands here twice
    assert {path: hashlib.sha256((ROOT / path).read_bytes()).hexdigest() for path in known} == known


def test_a_vendored_library_says_its_own_version() -> None:
    heads = {
        "uplot": ROOT / "observatorio/panel/static/vendor/uPlot.iife.min.js",
        "axe-core": ROOT / "tests/vendor/axe.min.js",
    }
    text = (ROOT / "deploy" / "vendored.sha256").read_text()
    libraries = {each["name"]: each["version"] for each in sbom.vendored(text)}
    assert libraries.keys() == heads.keys()
    assert [name for name, version in libraries.items() if version not in heads[name].read_text()[:100]] == []


@pytest.fixture(scope="module")
def bill():
    return sbom.bill()


@as_shipped
def test_the_bill_of_materials_holds_every_package_and_vendored_file_and_is_always_the_same(bill) -> None:
    document = json.loads(bill)
    assert bill == sbom.bill()
    packages = [each for each in document["components"] if each["purl"].startswith("pkg:pypi/")]
    assert sorted((each["name"], each["version"]) for each in packages) == sorted(list_pins("requirements.lock"))
    hashes = [each["content"] for found in packages for each in found["externalReferences"][0]["hashes"]]
    assert sorted(hashes) == sorted(re.findall(r"sha256:(\w{64})", (ROOT / "requirements.lock").read_text()))
    assert {each["purl"] for each in document["components"]} >= {"pkg:npm/uplot@1.6.32", "pkg:npm/axe-core@4.14.2"}


@pytest.mark.extended  # validating every URL takes seconds
def test_the_bill_of_materials_keeps_to_its_schema(bill) -> None:
    from cyclonedx.schema import SchemaVersion
    from cyclonedx.validation.json import JsonStrictValidator

    assert JsonStrictValidator(SchemaVersion.V1_6).validate_str(bill) is None


def test_the_licence_is_the_originals_line_and_grants_nothing() -> None:
    licence = (ROOT / "LICENSE").read_text()
    assert licence.startswith("Copyright © MISW4202.\n")
    assert "no concede permiso alguno" in licence


def test_both_languages_of_the_security_page_have_the_same_parts() -> None:
    spanish, english = ((ROOT / ".github" / name).read_text() for name in ("SECURITY.md", "SECURITY.en.md"))
    assert spanish.count("\n## ") == english.count("\n## ") == 5
    said = re.compile(r"`[^`]+`|\]\((?!SECURITY)[^)]+\)")
    assert said.findall(spanish.replace("docs/es/", "docs/")) == said.findall(english)
