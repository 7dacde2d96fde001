"""RECEPTOR_MODEL names one component."""

import pytest

from comun.config.receptor_model import parse
from comun.config.settings import Settings
from comun.errors import ConfigurationError


@pytest.mark.parametrize("separator", [",", ", ", " ", ";", "|", "\n", '","'])
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("http://a/health", "http://user:s3cr3t@b/health"),
        ("http://a:81", "HTTPS://b"),
        ("http://a/?expect=204", "tcp://b:1"),
        ("redis://a", "python:b:check"),
        ("bernoulli?p=1", "http://b"),
    ],
)
def test_two_components_are_refused_with_a_pointer_to_targets(first, separator, second):
    with pytest.raises(ConfigurationError, match="up --targets") as refusal:
        Settings.load({"RECEPTOR_MODEL": first + separator + second})
    assert "s3cr3t" not in str(refusal.value)


@pytest.mark.parametrize(
    "url", ["http://a/?next=http://b/", "http://a/?peers=http://b,http://c", "http://a/proxy/http://b", "http://a/x,y"]
)
def test_a_url_may_contain_another(url):
    assert parse(url).kind == "http"
