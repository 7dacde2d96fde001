"""Run a generated application under a real tracer, which exports to the collector of its sinks."""

import os
import random
from enum import StrEnum

from celery_proof.tests.support.shops.plan import choose


class Tracer(StrEnum):
    NONE = "none"
    SENTRY = "sentry"
    OTEL = "otel"


_SENTRY = """\
import sentry_sdk

sentry_sdk.init("http://shop@127.0.0.1:{port}/1", traces_sample_rate=1.0, release="shop")
"""
_OTEL = """\
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.instrumentation.redis import RedisInstrumentor
from opentelemetry.instrumentation.requests import RequestsInstrumentor
from opentelemetry.sdk.trace import TracerProvider, export

exporter = OTLPSpanExporter("http://127.0.0.1:{port}/v1/traces")
provider = TracerProvider()
provider.add_span_processor(export.{processor})
trace.set_tracer_provider(provider)
for instrumentor in (CeleryInstrumentor, RedisInstrumentor, RequestsInstrumentor):
    instrumentor().instrument()
"""
_PROCESSORS = (
    "BatchSpanProcessor(exporter, schedule_delay_millis=200)",
    "SimpleSpanProcessor(exporter)",  # exports in the task's own thread
)


def choose_tracer(seed: int) -> Tracer:
    """Return the tracer that the variable `TRACER` names, or else the seed's."""
    seeded = choose(random.Random(f"tracer {seed}"), {Tracer.NONE: 2, Tracer.SENTRY: 1, Tracer.OTEL: 1})
    return Tracer(os.environ.get("TRACER") or seeded)


def render_tracing(tracer: Tracer, seed: int, collector_port: object) -> str:
    """Return `shop/tracing.py`, the only file that depends on the tracer."""
    code = {Tracer.NONE: "", Tracer.SENTRY: _SENTRY, Tracer.OTEL: _OTEL}[tracer]
    return code.format(port=collector_port, processor=_PROCESSORS[seed % 2])
