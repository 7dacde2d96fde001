import errno
import math
import ssl

import pytest

from comun.i18n.figures import THIN, percent
from comun.reasons import reason


@pytest.mark.parametrize(
    ("share", "digits", "text"),
    [
        (0.29, 2, "29"),  # times 100 it is short of it in binary
        (0.99999, 2, "99,99"),
        (math.nextafter(1, 0), 0, "99"),  # however close
        (math.nextafter(1, 0), 2, "99,99"),
        (1.0, 2, "100"),
        (0.0, 2, "0"),
    ],
)
def test_a_share_is_cut_and_never_rounded_up(share: float, digits: int, text: str) -> None:
    assert percent(share, digits) == f"{text}{THIN}%"


@pytest.mark.parametrize(
    ("error", "said"),
    [
        (FileNotFoundError(errno.ENOENT, "No such file or directory", "/a/secret"), "no existe"),
        (OSError(errno.EXDEV, "Invalid cross-device link"), "Invalid cross-device link"),  # has no words of ours
        (OSError("cannot"), "cannot"),
        (ssl.SSLZeroReturnError(6, "closed"), "fallo de TLS (closed)"),  # its numbers are not those of the system
    ],
)
def test_what_the_system_refuses_is_said_in_words(error: OSError, said: str) -> None:
    assert reason(error) == said
