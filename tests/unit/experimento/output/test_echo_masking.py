"""A service's words are quoted without the values that the request carried."""

import pytest

from comun.i18n.language import _
from comun.text import clean
from experimento.output.echo_masking import mask_echoes, register_sent_values
from experimento.runs import stored_messages
from experimento.system.reading import parse_system


@pytest.mark.parametrize(
    ("value", "said", "stored"),
    [
        ("girasol", "no such code: girasol.", "no such code: ***."),
        ("girasol", "GIRASOL is taken", "*** is taken"),
        ("4821", "pin_4821 is not 48210", "pin_*** is not 48210"),
        ("a@b.co", "to=a%40b.co", "to=***"),
        ("año", "no es el año", "no es el año"),  # too short to tell from other words
        ("señal", '"se\\u00f1al"', '"***"'),
        ("<code>girasol</code>", "bad code%20girasol", "bad code%20***"),  # one word of a text
        ("query { orders }", "the query failed", "the query failed"),  # a usual word of errors
        ("trompetazo", clean("bad trompetazo", 10), "bad ***… (+4)"),
    ],
)
def test_a_value_is_masked_however_the_service_spells_it(value, said, stored):
    register_sent_values([value])
    assert mask_echoes(said) == stored


def test_a_message_keeps_its_own_words_and_is_stored_without_the_value():
    register_sent_values(["respuesta", "girasol"])
    reason = mask_echoes(_("respuesta {code}", code="girasol"))
    assert reason == stored_messages.decode(stored_messages.encode(reason)) == "respuesta ***"
    assert stored_messages.encode(reason)["args"] == {"code": "***"}


def test_the_files_that_a_request_sends_count_and_its_standard_headers_do_not(tmp_path):
    (tmp_path / "order.json").write_text('{"flower": "girasol"}')
    text = '[put]\nurl = "http://a/"\nbody_file = "order.json"\nheaders = { Accept = "text/html", Cookie = "a=comino" }'
    parse_system(text, tmp_path / "experiment.toml", {}.get).register_values()
    assert mask_echoes("flower girasol, comino, text/html") == "flower ***, ***, text/html"
