import errno
import math
import ssl

import pytest
from babel.numbers import format_decimal

from comun.i18n.figures import THIN, decimal, figure, percent
from comun.i18n.language import use_language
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


@pytest.mark.parametrize("value", [0, -0.0004, 0.125, 2.5, 2.675, 999.9995, 1000, -1234567.891, 1e-9, 1e20, math.inf])
def test_numbers_are_written_as_babel_writes_them(value: float) -> None:
    english = [format_decimal(value, pattern, "en") for pattern in ("#,##0", "#,##0.00", "#,##0.###")]
    spanish = [text.replace(",", THIN).replace(".", ",") for text in english]
    for language, texts in (("en", english), ("es", spanish)):
        with use_language(language):
            assert [decimal(value, 0), decimal(value, 2), figure(value)] == texts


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
