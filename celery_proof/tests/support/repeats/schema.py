"""The shop's tables. `routines.toml` adds their triggers and functions."""

import secrets
import uuid
from datetime import UTC, datetime

import sqlalchemy
from sqlalchemy import (
    JSON,
    BigInteger,
    Boolean,
    Column,
    Computed,
    Date,
    DateTime,
    Double,
    Enum,
    ForeignKey,
    Integer,
    Interval,
    LargeBinary,
    Numeric,
    String,
    Table,
    Text,
    UniqueConstraint,
    Uuid,
    func,
)
from sqlalchemy.dialects import mysql, postgresql
from sqlalchemy.orm import DeclarativeBase, relationship

RETIRED = "z"  # how the SKU of a retired product begins
NAME = String(80)
TIME = DateTime(timezone=True).with_variant(mysql.DATETIME(fsp=6), "mysql")
DATA = JSON().with_variant(postgresql.JSONB(), "postgresql")
UUID = Uuid().with_variant(sqlalchemy.UUID(), "mysql")  # MariaDB's own type, as Django expects


def now():
    return datetime.now(UTC)


def _make_number(kind=Integer):
    return Column(kind, server_default="0")


class Base(DeclarativeBase):
    pass


class Numbered(Base):
    __abstract__ = True
    id = Column(Integer, primary_key=True)


class Customer(Numbered):
    __tablename__ = "customer"
    email = Column(NAME, unique=True)
    tier = Column(NAME)
    points = _make_number()
    balance = _make_number(BigInteger)  # about as large as the present epoch time


class Order(Numbered):
    __tablename__ = "orders"
    code = Column(NAME, unique=True)
    customer_id = Column(ForeignKey("customer.id"))
    state = Column(NAME, server_default="new")
    price = _make_number()
    quantity = _make_number()
    total = _make_number()
    paid = _make_number()
    fee = _make_number(Numeric(12, 2))
    weight = _make_number(Double)
    note = Column(String(2000), server_default="")
    data = Column(DATA)
    pdf = Column(LargeBinary)
    is_gift = Column(Boolean, server_default="0")
    is_done = Column(Boolean, server_default="0")
    due_on = Column(Date)
    paid_at = Column(TIME)
    expires_at = Column(TIME)
    updated_at = Column(TIME, onupdate=now)
    seen = Column(Double)  # epoch seconds
    synced_ms = Column(BigInteger)  # epoch milliseconds
    invoice_id = Column(ForeignKey("invoice.id", ondelete="SET NULL"))
    customer = relationship(Customer)
    lines = relationship("Line", cascade="all, delete-orphan", order_by="Line.id")


class Line(Numbered):
    __tablename__ = "line"
    __table_args__ = ({"sqlite_autoincrement": True},)  # SQLite reuses the keys of most other tables
    order_id = Column(ForeignKey("orders.id"))
    sku = Column(NAME)
    state = Column(NAME, server_default="new")
    quantity = _make_number()


class Credit(Numbered):
    """Its unique key may hold a NULL."""

    __tablename__ = "credit"
    __table_args__ = (UniqueConstraint("code", "campaign"),)
    code = Column(NAME)
    campaign = Column(NAME)
    amount = _make_number()


class Document(Base):
    __tablename__ = "document"
    __table_args__ = (UniqueConstraint("code", "kind"),)
    id = Column(UUID, primary_key=True, default=uuid.uuid4)
    code = Column(NAME)
    kind = Column(NAME)
    body = Column(Text)


class Event(Base):
    __tablename__ = "event"
    id = Column(UUID, primary_key=True, default=uuid.uuid4)
    code = Column(NAME)
    kind = Column(NAME)
    payload = Column(DATA)
    created_at = Column(TIME, default=now)


class Tag(Base):
    __tablename__ = "tag"
    __table_args__ = ({"sqlite_with_rowid": False},)
    order_id = Column(ForeignKey("orders.id"), primary_key=True)
    name = Column(NAME, primary_key=True)
    uses = _make_number()


class Counter(Base):
    """All requests share its rows."""

    __tablename__ = "counter"
    name = Column(NAME, primary_key=True)
    value = _make_number()


class Coupon(Numbered):
    """A pool of rows, of which a task claims or deletes the next."""

    __tablename__ = "coupon"
    pool = Column(NAME)
    label = Column(NAME)
    owner = Column(NAME)


class Invoice(Numbered):
    __tablename__ = "invoice"
    __table_args__ = ({"sqlite_autoincrement": True},)
    code = Column(NAME, index=True)  # without it, the colleague's DELETE locks every row on MariaDB
    kind = Column(NAME)
    number = _make_number()
    charges = relationship("Charge", cascade="all, delete-orphan", passive_deletes=True)


class Charge(Numbered):
    __tablename__ = "charge"
    invoice_id = Column(ForeignKey("invoice.id", ondelete="CASCADE"))
    amount = _make_number()


class Tracked(Numbered):
    """A table that has a row for each order, and a trigger on its updates."""

    __abstract__ = True
    code = Column(NAME, unique=True)
    state = Column(NAME, server_default="new")
    revision = _make_number()
    updated_at = Column(TIME)


class Shipment(Tracked):
    __tablename__ = "shipment"  # every update adds a row to `audit`


class Parcel(Tracked):
    __tablename__ = "parcel"  # a change of state adds a row to `audit`, and every update sets `updated_at`


class Ticket(Tracked):
    __tablename__ = "ticket"  # every update raises `revision`


class Payment(Numbered):
    """Triggers add its amount to the customer's balance, and take it back when the row is deleted."""

    __tablename__ = "payment"
    customer_id = Column(ForeignKey("customer.id"))
    reference = Column(NAME, unique=True)
    amount = _make_number()


class Audit(Numbered):
    __tablename__ = "audit"
    code = Column(NAME)
    message = Column(NAME)
    created_at = Column(TIME, server_default=func.now())


class Attachment(Numbered):
    """It refers to a UUID, and has a second generated key."""

    __tablename__ = "attachment"
    event_id = Column(ForeignKey("event.id", ondelete="CASCADE"))
    public_id = Column(UUID, unique=True, default=uuid.uuid4)
    name = Column(NAME)


class Refund(Base):
    __tablename__ = "refund"
    id = Column(NAME, primary_key=True, default=lambda: f"re_{secrets.token_urlsafe(12)}")
    code = Column(NAME)
    amount = _make_number()


class Plan(Numbered):
    """Its names need quotes, and its columns have rarer types."""

    __tablename__ = "UserPlan"
    key = Column(NAME, unique=True)
    order = _make_number()
    seats = _make_number()
    cost = Column("monthlyCost", Integer, Computed("seats * 9", persisted=True))
    level = Column(Enum("free", "pro", name="plan_level"))
    trial = Column(Interval)
    features = Column(JSON().with_variant(postgresql.ARRAY(Text), "postgresql"))
    settings = Column(JSON)  # PostgreSQL cannot compare this type
    terms = Column(Text().with_variant(mysql.LONGTEXT(), "mysql"))


class Product(Base):
    """A large table. No step changes its retired products, so they are neither dumped nor reset."""

    __tablename__ = "product"
    sku = Column(NAME, primary_key=True)
    stock = _make_number()


class OrderProduct(Numbered):
    __tablename__ = "orders_products"
    __table_args__ = (UniqueConstraint("order_id", "product_id"),)
    order_id = Column(ForeignKey("orders.id"))
    product_id = Column(ForeignKey("product.sku"))


class Reservation(Numbered):
    __tablename__ = "reservation"  # a trigger takes a pen from the stock; on PostgreSQL, during the commit
    code = Column(NAME)


class Visit(Base):
    __tablename__ = "visit"
    __table_args__ = ({"postgresql_partition_by": "LIST (region)"},)
    code = Column(NAME, primary_key=True)
    region = Column(NAME, primary_key=True)
    hits = _make_number()


def match_live_rows(table):
    return Product.sku < RETIRED if table is Product.__table__ else sqlalchemy.true()


# It has no key.
history = Table("history", Base.metadata, Column("code", NAME), Column("message", NAME), Column("at", TIME))
