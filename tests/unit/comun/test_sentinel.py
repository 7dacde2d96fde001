from types import SimpleNamespace

import pytest
import redis

from comun.store.sentinel import resolve_url


@pytest.mark.parametrize(
    ("url", "at", "is_watched"),
    [
        ("redis://:x@h:1/0", "redis://:x@h:1/0", False),
        ("sentinel://h", "redis://h", True),
        ("sentinel://u:a%2Fb@h:1,[::1],i/3?primary=my-main", "redis://u:a%2Fb@h:1/3", True),
    ],
)
def test_of_sentinels_an_address_keeps_login_and_database(url: str, at: str, *, is_watched: bool) -> None:
    found, finding = resolve_url(url)
    assert found == at
    assert list(finding) == ["connection_class"] * is_watched
    assert resolve_url(url) == (found, finding)  # one class for each address: a pool a process, not one a client


def test_who_connects_goes_where_a_sentinel_that_answers_finds_the_primary(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[object] = []

    class Client:
        def __init__(self, host: str, port: int, **_options: object) -> None:
            self.at = host, port

        def execute_command(self, *words: str) -> tuple[str, int] | None:
            asked.append((*self.at, words[-1]))
            if self.at[0] == "dead":
                raise redis.ConnectionError
            return ("127.0.0.1", 1) if self.at[0] == "two" else None  # where nobody listens

    monkeypatch.setattr(redis, "Redis", Client)
    connection = resolve_url("sentinel://dead,new:5,two?primary=my-main")[1]["connection_class"]()
    for _ in range(2):
        with pytest.raises(redis.ConnectionError, match=r"127\.0\.0\.1:1\b"):
            connection.connect()
    of_two = ("two", 26_379, "my-main")
    assert asked == [("dead", 26_379, "my-main"), ("new", 5, "my-main"), of_two, of_two]  # who answered is asked first


def test_who_is_no_sentinel_is_one_that_knows_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_words: str) -> None:
        raise redis.ResponseError("unknown command 'SENTINEL'")

    monkeypatch.setattr(redis, "Redis", lambda *_args, **_named: SimpleNamespace(execute_command=refuse))
    with pytest.raises(redis.ConnectionError, match="no sentinel names a primary"):
        resolve_url("sentinel://plain")[1]["connection_class"]().connect()


def test_without_a_sentinel_that_knows_the_primary_there_is_no_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(redis, "Redis", lambda *_args, **_named: SimpleNamespace(execute_command=lambda *_words: None))
    with pytest.raises(redis.ConnectionError, match="no sentinel names a primary 'mymaster'"):
        resolve_url("sentinel://ignorant")[1]["connection_class"]().connect()


@pytest.mark.parametrize(
    ("answer", "told"),
    [
        (redis.exceptions.ReadOnlyError("You can't write against a read only replica."), redis.ConnectionError),
        (redis.ResponseError("UNBLOCKED force unblock from blocking operation"), redis.ConnectionError),
        (redis.ResponseError("unknown command"), redis.ResponseError),
    ],
)
def test_a_server_that_is_the_primary_no_more_ends_the_connection(
    monkeypatch: pytest.MonkeyPatch, answer: redis.RedisError, told: type[redis.RedisError]
) -> None:
    def read_response(*_: object) -> None:
        raise answer

    monkeypatch.setattr(redis.Connection, "read_response", read_response)
    with pytest.raises(redis.RedisError) as caught:
        resolve_url("sentinel://one")[1]["connection_class"]().read_response()
    assert type(caught.value) is told
