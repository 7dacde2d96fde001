"""The forms of a `--replay` file."""

import random

import pytest

from comun.errors import ConfigurationError
from experimento.workload.load import read_arrival_times


def replay(tmp_path, text, encoding="utf-8"):
    (path := tmp_path / "times.txt").write_bytes(text.encode(encoding))
    return read_arrival_times(path)


@pytest.mark.parametrize(
    "text",
    [
        "0\n0.2\n0.4\n",
        "0\n0,2\n0,4\n",
        "1,000\n1,2\n1,400",  # one line shows that the comma is decimal
        "1.000\n1.200\n1.400",
        'seconds\r\n"0"\r\n"0,2"\r\n\r\n"0,4"\r\n',
        "0;\n0,2;\n0,4;\n",
        "0 0.2 0.4",
        "# recorded on Monday\n0.4\n0\n2e-1",
        "0 ms\n200 ms\n0,4s",
        "-0.2\n0\n+0.2",
        "1790000000.1\n1790000000.3\n1790000000.5",
        " at\n-----\n   0\n 0.2\n 0.4\n(3 rows)\n",
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_each_form_gives_the_same_times(tmp_path, text, encoding):
    assert replay(tmp_path, text, encoding) == (0, 200_000, 400_000)


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("0\t1\n0.2\t1\n0.4\t1\n", "línea 1: hay una segunda columna .«1»."),
        ("0 100\n1 200\n", "línea 1: hay una segunda columna .«100»."),
        ("0,5;GET\n1;GET\n", "línea 1: hay una segunda columna .«GET»."),
        ("0,1\n0.2,1\n", "línea 2: hay una segunda columna .«1»."),
        ("at,users\n0,1\n2,1\n", "línea 1: hay una segunda columna .«users»."),
        ("500\n1,500\n", "línea 2: .*1500"),
        ("0\n" + "9" * 5_000, "línea 2: «9+… .*se espera un número de segundos"),
        ("\n", "no hay ninguna petición"),
    ],
)
def test_anything_else_is_refused_with_its_line(tmp_path, text, cause):
    with pytest.raises(ConfigurationError, match=cause):
        replay(tmp_path, text)


def test_a_long_file_is_read_whole(tmp_path):
    times = random.Random(1).sample(range(1, 10**9), 100_000)
    assert replay(tmp_path, "".join(f"{time / 1e6:.6f}\n" for time in [*times, 0])) == (0, *sorted(times))
