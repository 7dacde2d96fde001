"""`PYTHON -m tools.make_newest_venv UV`: create `venv/` for CI's tests of the newest Python, on Linux.

`make` refuses Python 3.15 below glibc 2.39, for which orjson's wheel is tagged. That wheel loads on Debian 12 too.
"""

import platform
import subprocess
import sys
import venv

from comun.installation import ROOT, VENV, VENV_PYTHON


def main(uv: str) -> None:
    venv.create(VENV, with_pip=True, symlinks=True)
    wheels = ("--python-platform", f"{platform.machine()}-manylinux_2_39")
    for arguments in (
        ("tools/install_with_uv.py", "requirements-dev.txt", uv, *wheels),
        ("-m", "experimento.environment"),
    ):
        subprocess.run([VENV_PYTHON, *arguments], cwd=ROOT, check=True)
    for stamp in (".requirements", ".requirements-dev"):  # so that `make` installs nothing more
        (VENV / stamp).touch()


if __name__ == "__main__":
    main(sys.argv[1])
