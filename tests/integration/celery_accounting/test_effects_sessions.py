"""A change that is still in a SQLAlchemy session is uncommitted. The truth is what the next commit writes."""

import pytest

from tests.support.effects_bench import open_bench
from tests.support.postgres import postgres

pytestmark = pytest.mark.extended
MODELS = """
from sqlalchemy import JSON, Column, ForeignKey, Integer, Table, Text, create_engine, event, orm
from sqlalchemy.ext.mutable import MutableDict
from tests.support.effects_app import follow
Base = orm.declarative_base()
links = Table("links", Base.metadata, Column("sale", ForeignKey("sale.id")), Column("tag", ForeignKey("tag.id")))
class Tag(Base):
    __tablename__, id = "tag", Column(Integer, primary_key=True)
class Line(Base):
    __tablename__, id, sale = "line", Column(Integer, primary_key=True), Column(ForeignKey("sale.id"))
class Sale(Base):
    __tablename__, id, state = "sale", Column(Integer, primary_key=True), Column(Text)
    data, untracked = Column(MutableDict.as_mutable(JSON)), Column(JSON)
    tags, lines = orm.relationship(Tag, links), orm.relationship(Line, lazy="dynamic")
def fill(engine):
    Base.metadata.drop_all(engine), Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        session.add_all([Sale(id=1, state="new", data={}, untracked={}), Tag(id=1), Line(id=1)])
engine, sent = create_engine("sqlite:///db.sqlite3"), []
event.listen(engine, "connect", lambda raw, _record: raw.execute("PRAGMA synchronous = OFF"))
event.listen(engine, "before_cursor_execute", lambda *call: sent.append(call[2]))
"""
SETUP = """
import flask, threading
from models import *
fill(engine)
session = orm.Session(engine)
sale, tag, line = session.get(Sale, 1), session.get(Tag, 1), session.get(Line, 1)
def pay(): sale.state = "paid"
"""
PUBLISH_AND_COMMIT = """
sent.clear(), follow.delay()
assert not sent
session.commit()
return [text for text in sent if not text.startswith("SELECT")]
"""


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("sessions")) as bench:
        (bench.folder / "models.py").write_text(MODELS)
        bench.start_worker("-P", "solo")
        yield bench


def run_task(bench, body, setup=SETUP):
    """Return the result of a task, and the table and line of each write that a publication left uncommitted."""
    sent = bench.send(bench.write(body, setup))
    result, effects = bench.finish(sent)
    assert all(effect.kind.is_seen for effect in effects)
    writes = [operation.uncommitted for operation in bench.read() if operation.task == sent.id and operation.has_ended]
    return result, [(write.target, int(write.where.partition(":")[2])) for write in writes if write]


@pytest.mark.parametrize(
    ("change", "table"),
    [
        ("sale.state = 'paid'", "sale"),
        ("sale.state = Sale.state + 'x'", "sale"),
        ("sale.data['paid'] = True", "sale"),
        ("sale.untracked['paid'] = True; orm.attributes.flag_modified(sale, 'untracked')", "sale"),
        ("sale.tags.append(tag)", "links"),
        ("sale.lines.append(line)", "line"),
        ("session.delete(tag)", "tag"),
        ("session.merge(Sale(id=1, state='paid'))", "sale"),
        ("session.merge(Tag(id=2))", "tag"),
        ("session.expunge(sale); sale.state = 'paid'; session.add(sale)", "sale"),
        ("first = Tag(); session.add_all([first, Line()]); session.expunge(first)", "line"),
    ],
)
def test_a_change_that_the_commit_writes_is_uncommitted_with_its_line(bench, change, table):
    statements, uncommitted = run_task(bench, change + PUBLISH_AND_COMMIT)
    assert uncommitted == [(table, 2)]
    assert table in statements[0].split()


@pytest.mark.parametrize(
    "change",
    [
        "sale.state = 'new'",
        "pay(); sale.state = 'new'",
        "pay(); session.commit()",
        "pay(); session.delete(tag); session.add(Line()); session.rollback()",
        "pay(); session.delete(tag); session.close()",
        "pay(); session.expunge(sale)",
        "pay(); session.refresh(sale)",
        "sale.untracked['paid'] = True",
        "sale.tags.append(tag); sale.tags.remove(tag)",
        "session.delete(tag); session.add(tag)",
        "session.merge(Sale(id=1, state='new'))",
        "Sale().state = 'paid'",
    ],
)
def test_a_change_that_the_commit_does_not_write_is_not_uncommitted(bench, change):
    assert run_task(bench, change + PUBLISH_AND_COMMIT) == ([], [])


def test_the_changes_of_another_thread_request_or_task_do_not_count(bench):
    body = """
    thread = threading.Thread(target=pay)
    thread.start(), thread.join(), follow.delay()
    web = flask.Flask("web")
    web.add_url_rule("/pay", "pay", lambda: pay() or "")
    web.add_url_rule("/publish", "publish", lambda: follow.delay().id)
    web.test_client().get("/pay"), web.test_client().get("/publish")
    pay()
    """
    assert run_task(bench, body) == (None, [])
    assert run_task(bench, "follow.delay()", setup="from models import follow") == (None, [])


def test_an_async_session_counts_only_in_the_coroutine_that_changes_it(bench):
    body = """
    async def pay(changed, published):
        async with AsyncSession(create_async_engine(DATABASE)) as session:
            sale = await session.get(Sale, 1)
            sale.state = "paid"
            follow.delay(), changed.set(), await published.wait(), await session.commit(), follow.delay()
            await session.delete(sale)
            follow.delay()
    async def serve():
        changed, published = asyncio.Event(), asyncio.Event()
        payment = asyncio.create_task(pay(changed, published))
        await changed.wait(), follow.delay(), published.set(), await payment
    asyncio.run(serve())
    """
    with postgres() as cluster:
        setup = f"""
        import asyncio
        from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
        from models import *
        DATABASE = {cluster.make_url()!r}
        fill(create_engine(DATABASE))
        """
        assert run_task(bench, body, setup) == (None, [("sale", 5), ("sale", 7)])


@pytest.mark.parametrize("query", ["sale.tags", "sale.lines.count()"])
def test_a_flush_that_a_log_message_causes_is_the_applications_write(bench, query):
    body = f"""
    class Summary:
        def __str__(self): return str({query})
    class Stored(logging.Handler):
        def emit(self, record): session.execute(Tag.__table__.insert().values(id=len(self.format(record)) + 1))
    log = logging.Logger("sales")
    log.addHandler(Stored())
    pay()
    log.error("%s", Summary())
    session.commit()
    """
    _result, effects = bench.finish(bench.send(bench.write(body, SETUP + "import logging")))
    assert [(effect.kind, effect.target) for effect in effects] == [("sql", "sale")]
