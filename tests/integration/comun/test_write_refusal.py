"""The reason for which a real store refuses writes."""

from urllib.parse import urlsplit

import pytest

from comun import store
from comun.consumers import find_write_refusal


@pytest.mark.parametrize(("setting", "code"), [("maxmemory", "OOM"), ("min-replicas-to-write", "NOREPLICAS")])
def test_the_refusal_is_named_while_it_lasts(tcp_url, setting, code):
    client = store.connect(tcp_url)
    client.config_set(setting, 1)
    assert find_write_refusal(client) == code
    client.config_set(setting, 0)
    assert find_write_refusal(client) == ""


def test_a_user_who_may_only_read_sees_no_refusal(tcp_url):
    store.command(tcp_url, "ACL", "SETUSER", "reader", "on", ">secret", "~*", "+@read", "+@connection")
    assert find_write_refusal(store.connect(f"redis://reader:secret@127.0.0.1:{urlsplit(tcp_url).port}")) == ""
