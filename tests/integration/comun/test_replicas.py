from pathlib import Path

import pytest

from comun import store
from comun.errors import StoreUnavailable
from comun.ids import new_id
from comun.store import Writer
from comun.store.outbox import Outbox
from tests.support.sentinels import watched


def test_a_write_that_comes_again_is_not_confirmed_by_replicas_that_have_not_got_it(tmp_path: Path) -> None:
    ids, write = [new_id(1_790_000_000_000_000, 1)], Writer().next()
    with watched(tmp_path / "servers") as servers:
        with servers.replicas_frozen():
            for _ in range(2):  # each over a connection of its own
                with pytest.raises(StoreUnavailable, match="0 de 1"):
                    Outbox(store.connect(servers.url), replicas=1).add(ids, 1, write=write)
            with pytest.raises(StoreUnavailable, match="0 de 1"):
                Outbox(store.connect(servers.url), replicas=1).clock(start=0)  # by which what is due is sent again
        assert Outbox(store.connect(servers.url), replicas=2).add(ids, 1, write=write) == 1
