"""A stand-in for `docker compose`, for machines without an engine: `compose.py up|stop|kill|exec SERVICE […]`.

A service is described by `SERVICE.json` in the current folder. Its container has PID, UTS and mount namespaces of its
own, and may run as another user. As with Compose, `up` recreates it with a new hostname if its variables have changed,
`stop` and `kill` signal PID 1, and `exec` and `kill` fail if it is not running. What `exec` runs finds only `sh`.
It needs root.
"""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path


def find_init(state):
    """Return the host's PID of the container's first process; None if it is not running."""
    with suppress(OSError, KeyError):
        fields = Path(f"/proc/{state['pid']}/stat").read_text().rpartition(")")[2].split()
        if fields[19] == state["start"] and (fields[0] != "Z" or fields[17] != "1"):
            return state["pid"]
    return None


def wait_for_end(state, seconds):
    until = time.monotonic() + seconds
    while find_init(state) and time.monotonic() < until:
        time.sleep(0.01)


def stop(state, *steps):
    for number, seconds in steps:
        if pid := find_init(state):
            with suppress(ProcessLookupError):
                os.kill(pid, number)
            wait_for_end(state, seconds)


def as_user(service):
    user = service["user"]
    return [shutil.which("setpriv"), f"--reuid={user}", f"--regid={user}", "--clear-groups"]


def mount_volumes(volumes):
    """Yield the commands that show these folders to any user, inside the container only."""
    closed = {}
    for volume in map(Path, volumes):
        if parent := next((one for one in reversed(volume.parents) if not one.stat().st_mode & 0o001), None):
            closed.setdefault(parent, []).append(volume)
    for parent, inside in closed.items():
        yield from (f"exec {number}<{shlex.quote(str(volume))}" for number, volume in enumerate(inside, 3))
        yield shlex.join(["mount", "-t", "tmpfs", "-o", "mode=755", "image", str(parent)])
        for number, volume in enumerate(inside, 3):
            yield shlex.join(["mkdir", "-p", str(volume)])
            yield shlex.join(["mount", "-c", "--bind", f"/proc/self/fd/{number}", str(volume)])


def up(name, service, state):
    variables = service["environment"] | {one: os.environ.get(one, "") for one in service["passed"]}
    if state.get("variables") == variables and find_init(state):
        return
    stop(state, (signal.SIGTERM, service["grace"]), (signal.SIGKILL, 30))
    host = state["host"] if state.get("variables") == variables else os.urandom(6).hex()
    script = [f"echo {host} >/proc/sys/kernel/hostname", *mount_volumes(service["volumes"]), 'cd "$FOLDER"']
    script.append(f"exec {shlex.join([*as_user(service), *service['command']])}")
    argv = ["unshare", "--pid", "--uts", "--fork", "--mount-proc", "sh", "-ec", "\n".join(script)]
    with Path(f"{name}.log").open("ab") as log:
        shim = subprocess.Popen(argv, env=variables, stdout=log, stderr=log, start_new_session=True)
    while not (children := subprocess.run(["pgrep", "-P", str(shim.pid)], capture_output=True, check=False).stdout):
        if shim.poll() is not None:
            sys.exit("the container did not start")
    start = Path(f"/proc/{int(children)}/stat").read_text().rpartition(")")[2].split()[19]
    draft = Path(f"{name}.draft")
    draft.write_text(json.dumps({"pid": int(children), "start": start, "host": host, "variables": variables}))
    draft.replace(f"{name}.state")


def read_state(folder, name):
    with suppress(FileNotFoundError):
        return json.loads((folder / f"{name}.state").read_text())
    return {}


def main(action, name, *words):
    if not Path(f"{name}.json").exists():
        sys.exit(f"no such service: {name}")
    service, state = json.loads(Path(f"{name}.json").read_text()), read_state(Path(), name)
    if action == "up":
        up(name, service, state)
    elif action == "stop":
        stop(state, (signal.SIGTERM, service["grace"]), (signal.SIGKILL, 30))
    elif not (pid := find_init(state)):
        sys.exit(f'service "{name}" is not running')
    elif action == "kill":
        stop(state, (signal.SIGKILL, 30))
    else:
        argv = [shutil.which("nsenter"), "-t", str(pid), "-p", "-u", "-m", *as_user(service), shutil.which(words[0])]
        os.execve(argv[0], [*argv, *words[1:]], state["variables"] | {"PATH": "/nowhere"})  # noqa: S606


if __name__ == "__main__":
    main(*sys.argv[1:])
