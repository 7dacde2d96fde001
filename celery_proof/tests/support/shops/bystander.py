"""Another client of a generated application's servers. Whatever it stores must survive every proof."""

import json

import redis

_MESSAGE = {"body": "", "headers": {"id": "bystander", "task": "shop.other"}, "properties": {"delivery_tag": "tag"}}


class Bystander:
    """Keeps keys, rows, files and messages beside the application's."""

    def __init__(self, folder, store_url, broker_url, connect):
        self._store = redis.Redis.from_url(store_url)
        self._broker = redis.Redis.from_url(broker_url)
        self._connect = connect
        self._files = [folder / "out" / "bystander.csv", folder / "bystander.pid", folder / "bystander.tmp"]

    def store_data(self):
        self._store.hset("bystander:online", mapping={f"user{number}": number for number in range(500)})
        self._store.set("bystander:mark", 1, ex=86_400)
        self._store.set("bystander:lock", "token")
        self._broker.lpush("bystander", json.dumps(_MESSAGE))
        with self._connect() as database:
            database.execute("INSERT INTO stock VALUES ('bystander', 7, '')")
            database.execute("INSERT INTO outbox VALUES ('bystander', 0, 1)")
        for path in self._files:
            path.write_text("1\n")
        self._stored = self._read_data()

    def check_data(self):
        assert self._read_data() == self._stored

    def _read_data(self):
        with self._connect() as database:
            rows = database.execute("SELECT * FROM stock WHERE label = 'bystander'").fetchall()
            rows += database.execute("SELECT * FROM outbox WHERE ref = 'bystander'").fetchall()
        with self._store, self._broker:
            return {
                "entries": self._store.hgetall("bystander:online"),
                "keys": self._store.mget("bystander:mark", "bystander:lock"),
                "messages": self._broker.lrange("bystander", 0, -1),
                "rows": rows,
                "files": [path.read_text() for path in self._files],
            }


def is_bystanders(key):
    return key.startswith("bystander:")
