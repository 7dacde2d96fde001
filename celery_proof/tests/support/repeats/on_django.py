"""The shop through Django: its settings, and models for the tables of `schema`."""

import os
import re
import sys
import uuid
from contextlib import contextmanager
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.db import connection, models

from celery_proof.tests.support.repeats.answer import Answer

_PARAMETER = re.compile(r"(?<![:\w]):(\w+)")


def _configure(url):
    backend, _plus, driver = url.scheme.partition("+")
    database = {"NAME": url.path[1:], "HOST": url.hostname, "PORT": url.port, "USER": url.username}
    if backend == "sqlite":
        backend = "sqlite3"
        database["OPTIONS"] = {"init_command": "PRAGMA synchronous = OFF"}
    elif driver == "psycopg2":
        sys.modules["psycopg"] = None  # Django prefers it
    elif driver == "pymysql":
        import pymysql

        pymysql.install_as_MySQLdb()
    database["ENGINE"] = f"django.db.backends.{backend}"
    settings.configure(DATABASES={"default": database}, INSTALLED_APPS=[__package__], TIME_ZONE="UTC")
    django.setup()


_configure(urlsplit(os.environ["DATABASE_URL"]))


@contextmanager
def connect(*, has_colleague=False, **_options):
    # Beside another writer, SQLite may refuse a deferred transaction that reads before it writes.
    if connection.vendor == "sqlite":
        connection.settings_dict["OPTIONS"]["transaction_mode"] = "IMMEDIATE" if has_colleague else None
        connection.close()
    yield


def execute(statement, **values):
    parameters = [values[name] for name in _PARAMETER.findall(statement)]
    with connection.cursor() as cursor:
        cursor.execute(_PARAMETER.sub("%s", statement.replace("%", "%%")), parameters)
        return Answer.read(cursor)


def name_unique(*fields):
    """Return the `unique_fields` of an upsert. MariaDB takes none."""
    return None if connection.vendor == "mysql" else fields


def _make_meta(table):
    return type("Meta", (), {"app_label": "repeats", "db_table": table})


class Customer(models.Model):
    Meta = _make_meta("customer")
    email = models.TextField()
    tier = models.TextField(null=True)
    points = models.IntegerField(default=0)
    balance = models.BigIntegerField(default=0)


class Order(models.Model):
    Meta = _make_meta("orders")
    code = models.TextField()
    customer = models.ForeignKey(Customer, models.CASCADE)
    state = models.TextField()
    price = models.IntegerField()
    quantity = models.IntegerField()
    total = models.IntegerField()
    paid = models.IntegerField()
    fee = models.DecimalField(max_digits=12, decimal_places=2)
    weight = models.FloatField()
    note = models.TextField()
    data = models.JSONField()
    pdf = models.BinaryField(null=True)
    is_gift = models.BooleanField()
    is_done = models.BooleanField()
    due_on = models.DateField()
    paid_at = models.DateTimeField(null=True)
    expires_at = models.DateTimeField()
    updated_at = models.DateTimeField(auto_now=True)
    seen = models.FloatField(null=True)
    synced_ms = models.BigIntegerField(null=True)
    invoice = models.ForeignKey("Invoice", models.SET_NULL, null=True)
    products = models.ManyToManyField("Product")


class Line(models.Model):
    Meta = _make_meta("line")
    order = models.ForeignKey(Order, models.CASCADE, related_name="lines")
    sku = models.TextField()
    state = models.TextField(default="new")
    quantity = models.IntegerField(default=0)


class Credit(models.Model):
    Meta = _make_meta("credit")
    code = models.TextField()
    campaign = models.TextField(null=True)
    amount = models.IntegerField(default=0)


class Document(models.Model):
    Meta = _make_meta("document")
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    code = models.TextField()
    kind = models.TextField()
    body = models.TextField()


class Event(models.Model):
    Meta = _make_meta("event")
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    code = models.TextField()
    kind = models.TextField()
    payload = models.JSONField(default=dict)
    created_at = models.DateTimeField(auto_now_add=True)


class Attachment(models.Model):
    Meta = _make_meta("attachment")
    event = models.ForeignKey(Event, models.CASCADE)
    public_id = models.UUIDField(default=uuid.uuid4)
    name = models.TextField()


class Plan(models.Model):
    Meta = _make_meta("UserPlan")
    key = models.TextField()
    order = models.IntegerField(default=0)
    seats = models.IntegerField(db_default=0)
    terms = models.TextField()


class Product(models.Model):
    Meta = _make_meta("product")
    sku = models.TextField(primary_key=True)
    stock = models.IntegerField()


class Tag(models.Model):
    Meta = _make_meta("tag")
    pk = models.CompositePrimaryKey("order_id", "name")
    order = models.ForeignKey(Order, models.CASCADE)
    name = models.TextField()
    uses = models.IntegerField(default=0)


class Counter(models.Model):
    Meta = _make_meta("counter")
    name = models.TextField(primary_key=True)
    value = models.IntegerField(default=0)


class Coupon(models.Model):
    Meta = _make_meta("coupon")
    pool = models.TextField()
    label = models.TextField()
    owner = models.TextField(null=True)


class Invoice(models.Model):
    Meta = _make_meta("invoice")
    code = models.TextField()
    kind = models.TextField()
    number = models.IntegerField(default=0)


class Charge(models.Model):
    Meta = _make_meta("charge")
    invoice = models.ForeignKey(Invoice, models.CASCADE, related_name="charges")
    amount = models.IntegerField()


class Tracked(models.Model):
    code = models.TextField()
    state = models.TextField()

    class Meta:
        abstract = True


class Shipment(Tracked):
    Meta = _make_meta("shipment")


class Parcel(Tracked):
    Meta = _make_meta("parcel")


class Ticket(Tracked):
    Meta = _make_meta("ticket")


class Payment(models.Model):
    Meta = _make_meta("payment")
    customer = models.ForeignKey(Customer, models.CASCADE)
    reference = models.TextField(null=True)
    amount = models.IntegerField()
