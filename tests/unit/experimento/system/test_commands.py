"""What can be told of a `start` command without running it. The shell itself is the truth."""

import os
import subprocess

import pytest

from experimento.system.commands import find_obstacle, split_commands

WORKING = [
    "prog",
    "exec prog >>out.log 2>&1",
    "cd app && exec env A=1 'B=2 3' ./inner >> ../out.log 2>&1",
    "echo $$ > w.pid; cd 'app' && nohup ./inner >/dev/null 2>&1 &",
    "PATH=app inner",
    "env PATH=app inner",
    "env 'PATH=app:a b' dotted.name=1 inner",
    "PATH=app:$PATH; inner",
    "export PATH=app; inner",
    ". ./activate && inner",
    "mkdir -p logs/new && prog > logs/new/out",
    "cd nowhere; prog",
    "cd nowhere || prog",
    "missing; prog",
    "missing & prog",
    "if false; then missing; fi",
    "P=prog; $P",
    "env -u A prog",
    "env --chdir=app ./inner",
    "CDPATH=app/..; cd bin && ./prog",
    "env -C app ./inner",
    "exec 2>out.log; prog",
    "prog # missing … > /nowhere/x",
    "prog '…'",
    "echo … && prog",
    "prog \\\n  missing",
    "prog <<E\nmissing\nE",
    "(cd app && ./inner)",
    "cd app; cd ..; bin/prog",
    "cd && true",
    "ulimit -n 512; umask 077; prog",
    "echo 'exit 0' > made && sh made",
    "exit 0; missing",
    "exec prog; missing",
]
FAILING = {
    "prog 'open": "el shell no la entiende",
    "…": "falta completar",
    "missing -A shop worker": "«missing» no se encuentra",
    "echo $$ > w.pid; exec missing": "«missing» no se encuentra",
    "_experimento_0='a b'; exec env A=\"${_experimento_0}\" missing": "«missing» no se encuentra",
    "cd nowhere && prog": "no existe la carpeta nowhere",
    "cd app && bin/prog": "«bin/prog» no se encuentra",
    "PATH=app prog": "«prog» no se encuentra",
    "./activate": "no se puede ejecutar",
    "./moved": "no se puede ejecutar",
    "./app": "no se puede ejecutar",
    "exec prog >> logs/out.log 2>&1": "no se puede escribir en logs/out.log",
    "prog > app": "no se puede escribir en app",
}


@pytest.fixture
def environment(tmp_path):
    for name, text in (("bin/prog", "#!/bin/sh\n"), ("app/inner", "#!/bin/sh\n"), ("moved", "#!/gone/bin/python\n")):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "activate").write_text("PATH=app\n")
    return {"PATH": f"{tmp_path / 'bin'}:{os.defpath}", "HOME": str(tmp_path)}


@pytest.mark.parametrize("command", [*WORKING, *FAILING])
def test_only_a_command_that_the_shell_fails_to_run_is_refused(command, tmp_path, environment):
    obstacle = find_obstacle(command, tmp_path, environment)
    code = subprocess.run(["/bin/sh", "-c", command], cwd=tmp_path, env=environment, check=False).returncode
    assert (bool(obstacle), bool(code)) == (command in FAILING,) * 2
    assert FAILING.get(command, "") in obstacle


def test_a_commands_words_end_before_its_redirections():
    source = "echo $$ >b.pid; exec redis-server --save '' >>log 2>&1 &"
    (_echo, server) = split_commands(source)
    assert (server.program, source[server.end :]) == ("redis-server", " >>log 2>&1 &")
