"""The image and what compose.yaml starts of it; without a container engine the image is built with buildah."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import click
import psutil
import pytest
import requests
import yaml

from comun.installation import ROOT
from comun.messages import Role
from experimento.__main__ import Commands
from tests.support.packaging import git_repository
from tests.support.waiting import free_port, missing, wait_until

BIN = Path(sys.executable).parent
IMAGE = "localhost/experimento-prueba"
STUDENTS_LINES = "flask-cors\nFlask==3.0.0\n"  # the second is as from the `pip freeze` of an older project


def composed(*words: str, folder: Path = ROOT, **variables: str) -> dict[str, Any]:
    argv = [BIN / "docker-compose", *words, "config", "--format", "json"]
    done = subprocess.run(argv, cwd=folder, env=os.environ | variables, capture_output=True, check=True)
    return dict(json.loads(done.stdout)["services"])


def assert_each_part_is_started_once(commands: list[list[str]]) -> None:
    for name, *words in commands:
        command = Commands().get_command(click.Context(click.Command("experimento")), name)
        assert command
        command.make_context(name, words)  # raises what `python -m experimento` would say
    assert sorted(words[1] for words in commands if words[0] == "up") == sorted(role.id for role in Role)


def test_compose_starts_each_part_and_lets_only_this_machine_in() -> None:
    services = composed("--profile", "load")
    assert_each_part_is_started_once(
        [service["command"] for service in services.values() if service["image"].startswith("experimento")]
    )
    published = [port for service in composed("--profile", "*").values() for port in service.get("ports", ())]
    assert {port["host_ip"] for port in published} == {"127.0.0.1"}


def test_the_broker_of_compose_and_of_kubernetes_starts_through_the_repair_script():
    script = ROOT / "deploy" / "kubernetes" / "repair-broker.sh"
    broker = composed()["broker"]
    sources = {volume["target"]: volume["source"] for volume in broker["volumes"]}
    assert sources[broker["command"][1]] == str(script)

    manifests = subprocess.check_output([BIN / "kubectl", "kustomize", script.parent])
    objects = {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(manifests)}
    pod = objects["StatefulSet", "broker"]["spec"]["template"]["spec"]
    (volume,) = pod["volumes"]
    (container,) = pod["containers"]
    folders = {mount["name"]: mount["mountPath"] for mount in container["volumeMounts"]}
    assert container["command"][1] == f"{folders[volume['name']]}/{script.name}"
    assert objects["ConfigMap", volume["configMap"]["name"]]["data"][script.name] == script.read_text()


def test_compose_builds_the_image_once_and_never_pulls_it():
    parts = [service for service in composed("--profile", "*").values() if service["image"].startswith("experimento")]
    assert len([part for part in parts if "build" in part]) == 1
    assert {part["pull_policy"] for part in parts} == {"never"}


def test_compose_has_the_load_wait_for_the_api_and_leave_the_workers_scale_alone():
    services = composed("--profile", "load")
    dependencies = services["load"]["depends_on"]
    assert dependencies.keys() == {"api"}
    assert dependencies["api"]["condition"] == "service_healthy"
    assert "/health/ready" in services["api"]["healthcheck"]["test"][-1]


@pytest.mark.parametrize("page", ["operations.md", "es/operations.md"])
def test_compose_shows_the_ledger_to_the_container_of_the_manuals_alias(page):
    (name,) = re.findall(r"alias experimento='docker compose exec (\w+)", (ROOT / "docs" / page).read_text())
    services = composed("-f", "compose.yaml", "-f", "deploy/compose.targets.yaml", TARGETS="targets.toml")
    mounts = {volume["source"]: volume["target"] for volume in services[name]["volumes"]}
    (ledger_volume,) = services["logs"]["volumes"]
    assert mounts[ledger_volume["source"]] == ledger_volume["target"]


def test_compose_gives_no_tmpfs_an_owner_because_podman_rejects_it():
    mounts = [mount for service in composed("--profile", "*").values() for mount in service.get("tmpfs", ())]
    assert mounts
    assert not [mount for mount in mounts if re.search(r"[ug]id=", mount)]


@pytest.mark.parametrize(("port", "published"), [("", "5000"), ("8080", "8080")])
def test_compose_publishes_the_api_on_the_chosen_port(port, published):
    assert [(each["published"], each["target"]) for each in composed(PORT=port)["api"]["ports"]] == [(published, 5000)]


def test_compose_gives_the_targets_file_to_the_parts_that_read_it():
    services = composed("-f", "compose.yaml", "-f", "deploy/compose.targets.yaml", TARGETS="targets.toml")
    readers = {name: service for name, service in services.items() if "TARGETS" in service.get("environment", {})}
    assert readers.keys() == {"api", "monitor", "callcenter", "logs"}
    for service in readers.values():
        assert [config["target"] for config in service["configs"]] == [service["environment"]["TARGETS"]]
        assert "BROKER_URL" in service["environment"]
    for name in ("api", "monitor", "callcenter"):
        assert readers[name]["environment"]["TARGETS_FALLBACK"] == f"/fallback/{name}"
        assert "/fallback" in [volume["target"] for volume in readers[name]["volumes"]]


def test_compose_passes_the_variables_of_its_files_to_the_containers(tmp_path):
    shutil.copy(ROOT / "compose.yaml", tmp_path)
    shutil.copytree(ROOT / "deploy", tmp_path / "deploy")
    example = (ROOT / "deploy" / "suite.env.example").read_text().replace("#ALERT", "ALERT")
    (tmp_path / "suite.env").write_text(example.replace("PASSWORD", "pa$word") + "MONITOR_PORT=8080\n")
    (tmp_path / "targets.env").write_text("API_TOKEN=secret\n")
    (dot_env,) = re.findall(r"(?m)^COMPOSE_FILE=.*\n.*\n", (ROOT / "docs" / "operations.md").read_text())
    (tmp_path / ".env").write_text(dot_env)

    services = composed(folder=tmp_path)

    parts = {role.id: services[role.id]["environment"] for role in Role}
    urls = re.findall(r"ALERT_URLS='(.*)'", example)[0].replace("PASSWORD", "pa$$word")  # `config` doubles a literal $
    assert parts["monitor"]["ALERT_URLS"] == urls
    assert {(part["LOGS_MAX_SIZE"], part["MONITOR_PORT"]) for part in parts.values()} == {("100MB", "5000")}
    assert {name for name, part in parts.items() if "API_TOKEN" in part} == {"api", "monitor", "callcenter"}


def test_compose_has_rabbitmq_carry_the_messages_of_each_part() -> None:
    url = "amqp://suite:suite@rabbitmq:5672//"
    services = composed("--profile", "rabbitmq", MESSAGES_URL=url)
    parts = [service["environment"] for service in services.values() if service["image"].startswith("experimento")]
    assert {part["BROKER_URL"] for part in parts} == {url}
    assert {part["STORE_URL"] for part in parts} == {"redis://broker:6379/0"}


@pytest.mark.parametrize(
    ("folder", "scaled_by"), [("kubernetes", None), ("kubernetes-keda", "redis"), ("kubernetes-rabbitmq", "rabbitmq")]
)
def test_kubernetes_takes_the_manifests_and_each_part_is_started(
    tmp_path: Path, folder: str, scaled_by: str | None
) -> None:
    objects = list(
        yaml.safe_load_all(subprocess.check_output([BIN / "kubectl", "kustomize", ROOT / "deploy" / folder]))
    )
    from cloudcoil.models.keda import v1alpha1 as keda  # a second, which no other test needs

    for each in (kedas := [each for each in objects if each["apiVersion"].startswith("keda.sh/")]):
        getattr(keda, each["kind"]).model_validate(each, extra="forbid")
        objects.remove(each)
    triggers = [trigger["type"] for each in kedas for trigger in each["spec"].get("triggers", ())]
    assert triggers == ([scaled_by] if scaled_by else [])
    made = tmp_path / "suite.yaml"
    made.write_text(yaml.safe_dump_all(objects))
    checked = subprocess.run(
        [BIN / "kubernetes-validate", "--strict", made], capture_output=True, text=True, check=False
    )
    assert checked.returncode == 0, checked.stdout + checked.stderr
    assert "WARN" not in checked.stdout + checked.stderr
    pods = [each["spec"]["template"]["spec"] for each in objects if "template" in each.get("spec", ())]
    containers = [container for pod in pods for container in pod["containers"]]
    assert all(pod["securityContext"]["runAsNonRoot"] for pod in pods)
    assert all(container["securityContext"]["readOnlyRootFilesystem"] for container in containers)
    assert_each_part_is_started_once([each["args"] for each in containers if each["name"] == "suite"])
    for container in containers:
        known = set()
        for variable in container["env"]:  # one quotes only those before it
            assert known.issuperset(re.findall(r"\$\((\w+)\)", variable.get("value", "")))
            known.add(variable["name"])


@pytest.fixture(scope="module")
def in_image(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., list[str]]]:
    """The words that run something in a container of the image, as its own user. It is built with STUDENTS_LINES."""
    if not all(map(shutil.which, ("buildah", "debootstrap"))):
        missing("hacen falta buildah y debootstrap (apt-get install buildah debootstrap)")
    os.environ |= {"STORAGE_DRIVER": "vfs", "BUILDAH_ISOLATION": "chroot"}

    checkout = tmp_path_factory.mktemp("image")
    git_repository(checkout)
    with (checkout / "requirements.txt").open("a") as requirements:
        requirements.write(STUDENTS_LINES)

    def buildah(*words: str) -> str:
        done = subprocess.run(["buildah", *words], cwd=checkout, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    base = buildah("from", "scratch")
    root = buildah("mount", base)
    packages = "--include=ca-certificates"
    subprocess.run(["debootstrap", "--variant=minbase", packages, "stable", root], check=True, capture_output=True)
    shutil.copytree(sys.base_prefix, f"{root}/usr/local", symlinks=True, dirs_exist_ok=True)  # Debian's is too old
    buildah("commit", "-q", base, f"{IMAGE}-base")
    certificates = "/etc/ssl/certs/ca-certificates.crt"
    shared = [f"--volume={path}:{path}:ro" for path in (certificates, "/etc/pip.conf") if Path(path).exists()]
    buildah("build", "-q", "--format=docker", f"--build-arg=BASE={IMAGE}-base", *shared, f"--tag={IMAGE}", ".")
    container = buildah("from", IMAGE)
    yield lambda *words: ["buildah", "run", container, "--", *words]
    buildah("rm", base, container)
    buildah("rmi", IMAGE, f"{IMAGE}-base")


@pytest.mark.slow  # minutes
@pytest.mark.timeout(1_800)  # CI builds the image beside the extended tests
def test_the_image_starts_the_suite_as_a_user_who_cannot_write_into_the_program(
    in_image: Callable[..., list[str]],
) -> None:
    port, python = free_port(), ("venv/bin/python", "-m", "experimento")
    with subprocess.Popen(in_image(*python, "up", "--port", str(port)), start_new_session=True) as process:
        try:
            url = f"http://127.0.0.1:{port}"
            wait_until(lambda: process.poll() is not None or _answers(f"{url}/health/ready"), 60)
            assert requests.get(f"{url}/status?wait=10", timeout=60).json()["status"] in ("available", "unavailable")
            assert _answers(f"{url}/")
            assert _answers(f"{url}/static/panel.js")
            assert subprocess.run(in_image(*python, "status"), check=False).returncode == 0  # what HEALTHCHECK asks
            assert subprocess.run(in_image("touch", "/app/x"), check=False).returncode != 0
        finally:
            for child in psutil.Process(process.pid).children(recursive=True):
                with suppress(psutil.NoSuchProcess):
                    if child.cmdline()[:4] == [*python, "up"]:
                        child.send_signal(signal.SIGINT)


@pytest.mark.slow
@pytest.mark.timeout(1_800)
def test_the_image_has_an_added_package_beside_the_locked_versions(in_image: Callable[..., list[str]]) -> None:
    program = "import flask_cors, importlib.metadata; print(importlib.metadata.version('flask'))"
    version = subprocess.check_output(in_image("venv/bin/python", "-c", program), text=True).strip()
    assert f"\nflask=={version} " in (ROOT / "requirements.lock").read_text()


def _answers(url: str) -> bool:
    try:
        return requests.get(url, timeout=5).ok
    except requests.RequestException:
        return False
