import pytest

from comun.errors import ConfigurationError
from comun.http.network import proxy_for


@pytest.mark.parametrize(
    ("no_proxy", "host", "is_direct"),
    [
        ("", "shop.example", False),
        *(("", host, True) for host in ("localhost", "127.0.0.9", "::1", "app.localhost")),
        ("*", "shop.example", True),
        *(
            (entry, "a.shop.example", True)
            for entry in ("shop.example", ".shop.example", "*.SHOP.example", "x, example")
        ),
        ("shop.example", "myshop.example", False),
        ("shop.example:80", "shop.example", True),
        ("shop.example:8080", "shop.example", False),
        ("10.0.0.0/8", "10.1.2.3", True),
        ("10.0.0.0/8", "11.1.2.3", False),
        ("[fd00::1]:80", "fd00::1", True),
    ],
)
def test_no_proxy_and_this_machine_are_reached_directly(monkeypatch, no_proxy, host, is_direct):
    monkeypatch.delenv("NO_PROXY", raising=False)
    monkeypatch.setenv("http_proxy", "proxy.example:3128")
    monkeypatch.setenv("no_proxy", no_proxy)
    assert proxy_for("http", host, 80) == (None if is_direct else "http://proxy.example:3128")


@pytest.mark.parametrize("value", ["socks5://user:secret@proxy.example", "http://", "http://proxy.example:secret"])
def test_a_bad_proxy_is_named_without_its_value(monkeypatch, value):
    monkeypatch.setenv("https_proxy", value)
    with pytest.raises(ConfigurationError, match="https_proxy") as raised:
        proxy_for("https", "shop.example", 443)
    assert "secret" not in str(raised.value)
