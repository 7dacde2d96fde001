"""Follow docs/extending.md on a copy of the project: every code block, in order, with other ports."""

import os
import re
import shutil
import signal
from pathlib import Path

from comun.installation import ROOT
from examples.voting.replica import is_available
from tests.support.edited_project import Project, copied
from tests.support.waiting import free_port, wait_until

GUIDE = (ROOT / "docs" / "extending.md").read_text()


class Reader:
    """Does what the guide's blocks say."""

    def __init__(self, project: Project) -> None:
        self.project, self.flower_port = project, free_port()
        text = GUIDE.replace(":5000", f":{project.port}").replace("5555", str(self.flower_port))
        self.sections = {section.partition("\n")[0]: section for section in text.split("\n## ")}

    def follow(self, heading: str) -> str:
        """Run the blocks of a section and return what its commands printed."""
        printed = ""
        for language, block in re.findall(r"^```(\w+)\n(.*?)\n```$", self.sections.pop(heading), re.M | re.S):
            if language == "bash":
                printed += "".join(map(self._type, block.splitlines()))
            else:
                self._save(block)
        return printed

    def _save(self, block: str) -> None:
        name = block.partition("\n")[0].removeprefix("# ")
        before = self.wait_for_pids()
        self.project.append(name, block)
        if name.endswith(".py"):
            wait_until(lambda: len(self.wait_for_pids() - before) == len(before) - 1, 30)  # all but the broker

    def wait_for_pids(self) -> set[int]:
        wait_until(lambda: all(process.state == "ready" for process in self.project.processes().values()), 30)
        return {process.pid for process in self.project.processes().values() if process.state == "ready"}

    def _type(self, command: str) -> str:
        if " up " in command:
            if "up" in self.project.terminals:
                assert self.project.stop() == 0
            self.project.up(command)
        elif " flower " in command:
            self.project.start("flower", command)
        else:
            ended = self.project.run(command)
            assert ended.returncode == 0, ended.stderr
            return ended.stdout
        return ""


def check_votes(project: Project, replicas: str) -> None:
    """Check that the answer is "available" only if two of these replicas say so, until both answers have been seen."""
    confirmed = set()

    def has_confirmed_both() -> bool:
        check = project.get("/status?wait=20").json()
        has_majority = sum(is_available(number, check["id"]) for number in replicas) >= 2
        if (check["status"] == "available") == has_majority:
            confirmed.add(check["status"])
        else:
            assert has_majority  # on a busy machine, a ballot may come too late
        return confirmed == {"available", "unavailable"}

    wait_until(has_confirmed_both, 60, step=0)


def test_the_guide_works_as_written(tmp_path: Path) -> None:
    with copied(tmp_path) as project:
        project.env |= {"no_proxy": "127.0.0.1", "FLOWER_UNAUTHENTICATED_API": "true"}  # the API is the test's view
        reader = Reader(project)
        reader.follow("# Extending the suite")

        assert reader.follow("Add a route").strip() == '{"hello":"Ana"}'

        messages = project.folder / "comun/messages.py"
        never_available = messages.read_text().replace("AVAILABILITY = 0.9", "AVAILABILITY = 0")
        messages.write_text(never_available.replace('"monitor.worker"', '"monitor.app"'))
        project.wait_for("Para cambiar Role, detenga la suite")
        messages.write_text(never_available)
        wait_until(lambda: "el 0" in project.run("python -m experimento receptor").stdout, 60, step=1)
        project.get("/status")
        project.wait_for("Status - No disponible :(")

        reader.follow("Add a task with retry")
        project.wait_for("Hello, Ana, on attempt 3")

        assert re.search(r"auditor +│ listo", reader.follow("Add a fifth service"))
        wait_until(
            lambda: re.search(r"^\[.+\] - Auditor - Hello from the auditor$", project.read("logs.txt"), re.M), 20
        )

        shutil.copytree(ROOT / "examples/voting", tmp_path / "examples/voting")
        reader.follow("Vote among three replicas")
        check_votes(project, "123")
        replica = project.processes()["replica-1"].pid
        os.kill(replica, signal.SIGSTOP)
        check_votes(project, "23")
        os.kill(replica, signal.SIGCONT)

        reader.follow("Open Flower")

        def flower_shows_a_check() -> bool:
            project.get("/status?wait=20")
            tasks = project.get("/api/tasks", reader.flower_port).json()
            return "callcenter_request" in {task["name"] for task in tasks.values()}

        wait_until(flower_shows_a_check, 30, step=0.5)
        assert "Flower" in project.get("/", reader.flower_port).text
        assert "En total hay" not in project.output()  # no dead letter

        (recipe,) = re.findall(r"```python\n(.*?)```", reader.sections.pop("Answer with your own function"), re.S)
        launcher = project.folder / "receptor_de_callcenter/app.py"
        launcher.write_text(launcher.read_text().replace("register(bus, receptor, named)\n", recipe))
        wait_until(lambda: "python:voting" in project.run("python -m experimento receptor").stdout, 60, step=1)
        earlier_pids = reader.wait_for_pids()
        messages.write_text(never_available.replace("AVAILABILITY = 0", "AVAILABILITY = 95"))
        project.wait_for("AVAILABILITY debe ser un número entre 0 y 1")
        assert "callcenter" in project.run("python -m experimento status").stdout
        assert "no se usa" not in project.output()
        messages.write_text(never_available.replace("AVAILABILITY = 0", "AVAILABILITY = 0.5"))
        project.wait_for("AVAILABILITY no se usa mientras responda python:voting")
        wait_until(lambda: len(reader.wait_for_pids() & earlier_pids) == 1, 30)  # only the broker stays

        assert reader.follow("Add authentication").strip() == '{"hello":"Ana"}'
        statuses = [project.get(path).status_code for path in ("/status", "/hello/Ana", "/health/live")]
        assert statuses == [401, 401, 200]
        assert list(reader.sections) == [
            "Add a package, a setting or a test",  # test_habits.py has the cases of these two
            "Print, or stop at a breakpoint",
            "When an edit fails",  # test_edited_roles.py
            "Configuring the receptor",  # test_student_guides.py
        ]
