"""`make assets`: regenerate the README's screenshots from the running program."""

import re
import sys
import tempfile
from pathlib import Path

from rich.console import Console
from rich.syntax import Syntax

from assets import panel
from assets.pictures import Camera, camera, picture
from assets.stage import ROOT, Suite, suite, until
from tests.support.edited_project import copied

CONSOLES = {  # screenshot: (process name, title, text to wait for)
    "console_platform_request": ("platform", "Plataforma de mensajes", "Solicitudes reenviadas"),
    "console_callcenter": ("callcenter", "Receptor de call center", "Consultas respondidas"),
    "console_platform_callback": ("platform", "Plataforma de mensajes", "Respuestas enviadas"),
    "console_monitor": ("monitor", "Monitor (trabajador)", "Respuesta recibida"),
}


def main() -> None:
    """Run the experiment as the README describes it and capture each step."""
    with tempfile.TemporaryDirectory() as folder, camera() as pictures:
        with suite(Path(folder, "normal")) as running:
            one_check(pictures, running)
            files(pictures, running)
            normal_load(pictures, running)
            report(pictures)
            panel.after_a_run(pictures, running)
        panel.with_targets(pictures, Path(folder, "targets"))
        with suite(Path(folder, "overloaded"), MONITOR_MAX_IN_FLIGHT="10") as running:
            overload(pictures, running)
        capture_comparison(pictures, Path(folder, "tactic"))


def capture_comparison(pictures: Camera, folder: Path) -> None:
    """Follow the manual's degradation on a copy of the project, and capture the top of its before-and-after page."""
    call, *recipes = re.findall(r"```python\n(.*?)```", (ROOT / "docs/tactics.md").read_text(), re.DOTALL)
    recipe = next(code for code in recipes if "fresh_until" in code)
    with copied(folder) as project:
        tasks = folder / "receptor_de_callcenter/tasks.py"
        original = tasks.read_text()
        edited = original.replace("        answers = dispatcher.answer_checks(checks)\n", call) + recipe
        for side, code in (("before", original), ("after", edited)):
            tasks.write_text(code)
            project.up()
            fault = "receptor-down --here --rate 100/s --require 'masked>=99%'"
            project.start(side, f"python -m experimento faults run {fault} --runs {side}").wait()
            project.stop()
        for language, suffix in panel.SUFFIXES.items():
            project.env["LANGUAGE"] = language
            project.start(language, "python -m experimento compare before after --changed code --out page.html").wait()
            with pictures.page((folder / "page.html").as_uri(), width=1280, height=1060) as page:
                page.screenshot(path=picture(f"compare{suffix}"))


def one_check(pictures: Camera, running: Suite) -> None:
    """Capture one request in the browser and each worker's console output for it."""
    pictures.address("request_browser", f"{running.url}/status")
    for name, (process, title, told) in CONSOLES.items():
        running.wait_for(process, told)
        lines = running.console(process).splitlines()
        at = next(number for number, line in enumerate(lines) if told in line)
        pictures.terminal(name, title, "\n".join(lines[max(0, at - 1) : at + 2]))


def files(pictures: Camera, running: Suite) -> None:
    """Both files after a few checks."""
    for _ in range(11):
        running.check()
    until("12 answers in the file", lambda: running.lines("logs.txt") == 60)
    pictures.terminal("grouped_logs", "logs.txt", running.type("tail", "-n", "15", "logs.txt", cwd=running.logs))
    answers = running.type("cat", "call_center_status.txt", cwd=running.logs)
    pictures.terminal("status_call_center", "call_center_status.txt", answers)


def normal_load(pictures: Camera, running: Suite) -> None:
    """Capture the load script with 100 and 300 threads, and the source line that sets the count."""
    for threads, name in (("100", "availability"), ("300", "availability_300")):
        pictures.terminal(name, "Prueba de disponibilidad", abridged(load(running, threads)))
    source = (ROOT / "test_monitor.py").read_text()
    at = source[: source.index("threads_count = ")].count("\n") + 1
    console = Console(color_system="truecolor", force_terminal=True, width=60)
    with console.capture() as capture:
        console.print(Syntax(source, "python", theme="monokai", line_numbers=True, line_range=(at, at + 3)))
    pictures.terminal("threads_count", "test_monitor.py", capture.get())


def report(pictures: Camera) -> None:
    """The report of the run that has just ended."""
    with pictures.page((ROOT / "runs" / "latest" / "report.html").resolve().as_uri(), height=1300) as page:
        page.screenshot(path=picture("report"))


def overload(pictures: Camera, running: Suite) -> None:
    """Provoke NOT MET by sending far more simultaneous requests than the in-flight limit allows."""
    output = load(running, "300", "--lockstep")
    lines = output.splitlines()
    screens = [lines[start : start + 16] for start in range(len(lines))]
    mixed = min(screens, key=lambda screen: abs(sum(": 503" in line for line in screen) - 6))
    pictures.terminal("status_500", "Prueba de disponibilidad", "\n".join(mixed))
    pictures.terminal("not_availability", "Prueba de disponibilidad", abridged(output))
    successes = next(int(line.split(": ")[1]) for line in lines if "con éxito: " in line)
    until("every success to be in the file", lambda: running.lines("call_center_status.txt") >= successes)
    counted = running.type("wc", "-l", "call_center_status.txt", cwd=running.logs)
    pictures.terminal("incomplete_status", "call_center_status.txt", counted)


def load(running: Suite, threads: str, *more: str) -> str:
    """Run the load script and return its output without the progress bar."""
    output = running.type(sys.executable, "test_monitor.py", "--threads", threads, *more)
    return "\n".join(line for line in output.splitlines() if "Carga" not in line)


def abridged(output: str) -> str:
    """Shorten the output to the command, the first requests and the summary."""
    lines = output.splitlines()
    end = next(number for number, line in enumerate(lines) if line.startswith("El número de hilos"))
    return "\n".join([*lines[:7], "…", *lines[end:]])


if __name__ == "__main__":
    main()
