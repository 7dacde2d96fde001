"""Schedules, moments, zones and bodies as people type them: each works as meant, or gets a message with its cause."""

import json
import re
from datetime import UTC, datetime
from pathlib import Path

import pytest

from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import use_language
from comun.inputs import typed_file
from experimento.system.reading import parse_system
from observatorio.watch import targets_file
from observatorio.watch.target_table import TargetsFile

WEB = '[[target]]\nname = "a"\nurl = "http://127.0.0.1:1/health"\n'
MONDAY = datetime(2027, 3, 1, tzinfo=UTC).timestamp()


@pytest.fixture(autouse=True)
def _spanish_warnings():
    typed_file._warn_once.cache_clear()
    with use_language("es"):
        yield


def load(text, *, is_accepted=False):
    return TargetsFile(text, Path("targets.toml"), {}.get).load_targets(2, 30, is_accepted=is_accepted)


def job(cron, zone="UTC"):
    return f'[[target]]\nname = "a"\ncron = "{cron}"\ntimezone = "{zone}"\n'


def window(start, rest='duration = "1h"'):
    return f'{WEB}[[maintenance]]\nstart = "{start}"\n{rest}\n'


def post(body, content_type=""):
    headers = f'headers = {{ Content-Type = "{content_type}" }}\n' if content_type else ""
    return f'{WEB}method = "POST"\nbody = {json.dumps(body)}\n{headers}'


def format_time(seconds):
    return f"{datetime.fromtimestamp(seconds, UTC):%m-%d %H:%M:%S}".removesuffix(":00")


def list_runs(targets, count):
    time, cron = MONDAY, targets.named("a").probe.cron
    return [format_time(time := cron.find_next(time)) for _run in range(count)]


@pytest.mark.parametrize(
    ("cron", "zone", "runs"),
    [
        ("0 9 * * SAT-SUN", "europe/madrid", ["03-06 08:00", "03-07 08:00", "03-13 08:00"]),
        ("0 9 * * 6-0", "utc", ["03-06 09:00", "03-07 09:00", "03-13 09:00"]),
        ("0 9 * * Friday - Monday", "America/Bogotá", ["03-01 14:00", "03-05 14:00", "03-06 14:00"]),
        ("0 9 * * mié, sáb", "america/new york", ["03-03 14:00", "03-06 14:00", "03-10 14:00"]),
        ("0 9 * * TUE\u2013WED", "UTC-5", ["03-02 14:00", "03-03 14:00", "03-09 14:00"]),
        ("0 22-2/2 * * ?", "+05:30", ["03-01 16:30", "03-01 18:30", "03-01 20:30", "03-02 16:30"]),
        ("0 0 1 dec-feb *", "Z", ["12-01 00:00", "01-01 00:00", "02-01 00:00", "12-01 00:00"]),
        ("0 30 3 * * *", "UTC", ["03-01 03:30", "03-02 03:30"]),  # seconds first: there is no hour 30
        ("0 0 12 * * ?", "UTC", ["03-01 12:00", "03-02 12:00"]),  # Quartz and Spring
        ("30 3 0-23 * * *", "UTC", ["03-01 00:03:30", "03-01 01:03:30"]),  # the advice for `30 3 * * * *`
    ],
)
def test_a_schedule_runs_when_its_author_meant(caplog, cron, zone, runs):
    assert (list_runs(load(job(cron, zone)), len(runs)), caplog.text) == (runs, "")


@pytest.mark.parametrize(
    ("cron", "run"),
    [
        ("*/10 * * * * *", "03-01 00:00:10"),
        ("0 15 * * * *", "03-01 00:15"),
        ("0 0 3 * * *", "03-01 03:00"),
        ("30 */5 * * * *", "03-01 00:00:30"),
        ("30 0/5 * * * *", "03-01 00:00:30"),
    ],
)
def test_the_usual_forms_with_seconds_keep_their_meaning_with_a_warning(caplog, cron, run):
    assert list_runs(load(job(cron)), 1) == [run]
    assert f'si sobra un *, escriba "{cron[:-2]}"' in caplog.text


@pytest.mark.parametrize(
    ("text", "start"),
    [
        *((window(f"2027-03-01 {time}"), "03-01 22:30") for time in ("22.30", "22,30", "22h30", "2230", "10:30 p. m.")),
        (window("2027-03-01 9:00"), "03-01 09:00"),
        (window("2027/3/1 12am"), "03-01 00:00"),
        (window("2027-03-01 24:00"), "03-02 00:00"),
        (window("2027-03-01"), "03-01 00:00"),
        (window("2027-03-01 22:00 UTC"), "03-01 22:00"),
        (window("20270301T220000Z"), "03-01 22:00"),
        (window("2027-W09-1T22:00:15.250"), "03-01 22:00:15"),
        (window("2027-03-01 22:00+05:45"), "03-01 16:15"),
        (window("2027-03-01T02:00-05:00", 'duration = "3h"'), "03-01 07:00"),
        (window("2027-03-01 02:00:00-05:00", 'duration = "3h"'), "03-01 07:00"),
        (window("2027-03-01 02:00-05:00", 'end = "2027-03-01 04:00-05:00"'), "03-01 07:00"),
        (window("2027-03-01 02:00-05:00", 'duration = "3h"\ntimezone = "America/Bogota"'), "03-01 07:00"),
    ],
)
def test_a_window_starts_when_its_author_meant(caplog, text, start):
    assert (format_time(load(text).windows[0].start), caplog.text) == (start, "")


@pytest.mark.parametrize(
    ("body", "content_type"),
    [
        ("@channel hello", "application/x-www-form-urlencoded"),
        ('{"text": "she said “yes”"}', "application/json"),
        ("text=“yes”", "application/x-www-form-urlencoded"),
        ("{}", "application/json"),
    ],
)
def test_a_body_with_one_meaning_is_sent_as_written(caplog, body, content_type):
    (target,) = load(post(body))
    assert (target.body, target.headers, caplog.text) == (body.encode(), (("Content-Type", content_type),), "")


@pytest.mark.parametrize(
    "text",
    [
        post("@here", "text/plain"),
        WEB.replace("health", "health?expect=all"),  # the service's own parameter
        WEB.replace("health", "health?expect=2xx") + 'status = "2xx"',
    ],
)
def test_a_value_whose_meaning_is_clear_gets_no_warning(caplog, text):
    assert (len(load(text)), caplog.text) == (1, "")


def test_statuses_and_tls_take_the_usual_spellings():
    assert load(WEB + 'status = "200, 301\u2013302"').named("a").conditions.statuses == {200, 301, 302}
    assert load('[[target]]\nname = "a"\nbroker = "redis://127.0.0.1:1"\nssl = "True"').named("a").probe.tls is True


AMBIGUOUS = [  # release 1.3.0 accepted each
    (
        job("30 3 * * * *"),
        'cron: tiene seis campos, así que empieza por los segundos; si sobra un *, escriba "30 3 * * *"',
    ),
    (job("15 9 * * * MON-FRI"), 'escriba "15 9 * * MON-FRI"; si no, "15 9 0-23 * * MON-FRI"'),
    (WEB + '[[maintenance]]\ncron = "30 3 * * * *"\nduration = "30min"', "cron: tiene seis campos"),
    (WEB + '[[maintenance]]\ncron = "0 2 * * * *"\nduration = "30min"', "se ejecuta cada hora"),
    (window("2027-03-01 22:00-23:00"), "start: debe ser un solo momento"),
    (window("2027-03-01T22:00-22:30"), "start: debe ser un solo momento"),
    (window("2027-03-01 02:00-03:00"), "«-03:00» puede ser la diferencia con UTC o la hora final"),
    (window("2027-03-01 22:00-02:00", 'duration = "4h"'), "escriba 2027-03-01T22:00:00-02:00"),
    (window("2027-03-01 22.5"), "start: debe ser una fecha con su hora"),
    (post("@payload.json"), "body: «@» no lee un archivo"),
    (post("@../data/order", "application/json"), "body: «@» no lee un archivo"),
    (post("{“query”: “lamp”}"), "body: no es JSON: lleva comillas de un procesador de textos (U+201C)"),
    (post('{"query": “lamp”}', "application/json"), "U+201C"),
]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        *AMBIGUOUS,
        (WEB + '[[maintenance]]\ncron = "30 3 * * * *"\nduration = "2h"', "cron: tiene seis campos"),
        (job("0 24 * * *"), "«24» no vale como hora (0-23)"),
        (job("0 3 * * * /usr/bin/backup"), "sin año ni orden, y tiene 6"),
        (job("0 0 31 2 *"), "esa fecha no llega nunca"),
        (job("0 0 12 ? * 2"), "1 es lunes en cron y domingo en Quartz"),
        (job("CRON_TZ=UTC 0 3 * * *"), "la zona horaria va en timezone"),
        (job("@every 5m"), "va en heartbeat"),
        (job("@daily", "Madrid"), "¿será «Europe/Madrid»?"),
        (job("@daily", "UTC+25"), "timezone: debe ser una zona horaria"),
        (window("2027-03-01 02:00-04:00", ""), "la hora final"),
        (window("2027-03-01 22:00\u201302:00"), "un solo momento"),
        *((window(time), "falta la fecha; una ventana diaria usa cron") for time in ("22:00-23:00", "9:00", "10pm")),
        (window("01/03/2027 22:00"), "con el año primero"),
        (window("2027-03-01 22:00 CET"), "la zona horaria va en timezone"),
        (window("2027-02-30 22:00"), "una fecha con su hora"),
        (WEB + "[[maintenance]]\nstart = 2027-03-01 9:00", "una expresión de cron va entre comillas"),
        ('[[target]]\nname = "a"\ncron = 30 3 * * *', "una expresión de cron va entre comillas"),
    ],
)
def test_a_mistake_is_refused_with_its_cause(text, cause):
    with pytest.raises(ConfigurationError, match=re.escape(cause)):
        load(text)


def test_an_abbreviation_is_not_corrected_to_that_of_another_zone():
    with pytest.raises(ConfigurationError, match="zona horaria") as refusal:
        load(job("@daily", "CEST"))
    assert "¿será" not in str(refusal.value)


@pytest.mark.parametrize(("text", "_cause"), AMBIGUOUS)
def test_a_copy_that_an_earlier_supervisor_accepted_still_opens(text, _cause):
    assert len(load(text, is_accepted=True)) == 1


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (job("*/90 * * * *"), "«*/90» no da ese periodo"),
        (job("@daily", "Etc/GMT+5"), "es UTC-5"),
        (job("@daily", "EST"), "no tiene horario de verano"),
        (window("2027-03-01 22:00-05:00"), "escriba 2027-03-01T22:00:00-05:00"),
        (
            window("2027-03-28 02:30", 'duration = "1h"\ntimezone = "Europe/Madrid"'),
            "se toma 2027-03-28T03:30:00+02:00",
        ),
        (window("2027-03-01T22:00Z", 'duration = "1h"\ntimezone = "Europe/Madrid"'), "no se le aplica timezone"),
        (window("2027-03-01", 'end = "2027-03-02"'), "termina al empezar ese día"),
        (post("@payload"), "«@» no lee un archivo"),
        (post("@notes.txt", "text/plain"), "«@» no lee un archivo"),
        (post("{'query': 'lamp'}"), "se envía como formulario"),
        (post("<order/>"), "body: parece XML y se envía como formulario"),
        (post("<order/>", "application/json"), "body: parece XML, pero"),
        (job("0 2 * * * *"), "Tal como está, se ejecuta cada hora"),
        (WEB.replace("health", "health?expect=2xx"), "expect= no es un único código de HTTP y no se usa"),
        (WEB.replace("health", "health?expect=200,204"), "use la clave status"),
        (post('{"query": "lamp",}'), "se envía como JSON, pero no es JSON válido"),
        (WEB + r'body_matches = "\bok\b"', "use comillas simples"),
        (WEB.replace("health", "health?expect=200&timeout=10s"), "timeout= no se usa"),
    ],
)
def test_a_likely_mistake_is_accepted_with_a_warning(caplog, text, warning):
    assert len(load(text)) == 1
    assert warning in caplog.text


@pytest.mark.parametrize(
    ("body", "warning"),
    [("@payload.json", "body_file"), ("{“id”: {id}}", "U+201C"), ('{"id": {id}, "text": "“a”"}', ""), ("@here hi", "")],
)
def test_an_experiment_file_sends_a_mistyped_body_with_a_warning(caplog, body, warning):
    text = f'name = "a"\n[put]\nurl = "http://127.0.0.1:1/"\nmethod = "POST"\nbody = {json.dumps(body)}'
    assert parse_system(text, Path("experiment.toml"), {}.get).tables.put.body == body
    assert warning in caplog.text if warning else not caplog.text


@pytest.mark.parametrize(
    ("text", "is_warned"),
    [
        (window("2026-03-01 22:00"), True),
        (window("2027-02-28 22:00", 'end = "2027-02-28 23:00"'), True),
        (window("2027-02-28 23:30"), False),  # under way
        (window("2027-03-01 22:00"), False),
        (f'{WEB}[[maintenance]]\ncron = "0 2 * * *"\nduration = "1h"\n', False),
    ],
)
def test_a_window_that_is_over_gets_a_warning(caplog, text, is_warned):
    TargetsFile(text, Path("targets.toml"), {}.get).load_targets(2, 30, now=MONDAY)
    assert ("la ventana ya terminó" in caplog.text) is is_warned


def test_the_suite_compares_windows_with_the_present(caplog):
    targets_file.load(Settings(targets="targets.toml"), window("2020-03-01 22:00"))
    assert "la ventana ya terminó" in caplog.text
