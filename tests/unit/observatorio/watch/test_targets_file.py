"""The targets file: its values, its defaults and its errors."""

import re
from pathlib import Path

import pytest

from comun.config.settings import Settings
from comun.config.targets import Job
from comun.errors import ConfigurationError
from comun.i18n.language import use_language
from comun.ids import target_key
from experimento.supervision.target_checks import load_checked
from observatorio.watch import targets_file
from tests.support.targets_file import read_targets

ROOT = Path(__file__).parents[4]
SECRET = "s3cr3t/and+more#0123"  # noqa: S105 the test's own
WEB = '[[target]]\nname = "a"\nurl = "http://127.0.0.1:1/health"\n'
BEAT = '[[target]]\nname = "a"\nheartbeat = "1min"\n'


@pytest.fixture
def read(tmp_path):
    def read(text, encoding="utf-8"):
        path = tmp_path / "targets.toml"
        path.write_bytes(text.encode(encoding))
        with use_language("en"):
            return list(read_targets(path, {"SECRET": SECRET, "HOST": "db.internal", "WAIT": "3s"}.get))

    return read


def test_the_defaults_suit_a_real_component(read):
    (target,) = read(WEB)
    assert (target.interval, target.timeout, target.failures, target.successes) == (10, 2, 3, 2)
    assert (target.kind, target.conditions.statuses, target.objective) == ("http", {200}, None)


def test_a_heartbeat_alerts_at_the_first_late_check(read):
    (target,) = read(BEAT)
    assert (target.probe, target.interval, target.failures, target.successes) == (Job(60, 6), 10, 1, 1)


def test_quantities_take_the_usual_spellings_and_variables(read):
    (target,) = read(WEB + 'interval = "1,5 min"\ntimeout = "${WAIT}"\nmax_latency = 0.25\nobjective = "99,9 %"\n')
    assert (target.interval, target.timeout, target.conditions.max_latency, target.objective) == (90, 3, 0.25, 0.999)


def test_the_options_of_a_receptor_url_still_apply(read):
    (target,) = read(WEB.replace("/health", "/health?expect=204&timeout=1s"))
    assert (target.conditions.statuses, target.timeout) == ({204}, 1)


@pytest.mark.parametrize(
    "query",
    ["wait_for_status=yellow&timeout=10s", "timeout=1s", "timeout=30000&timeout=1", "expect=all", "full&c=%E1&q=a%20b"],
)
def test_the_query_of_a_target_is_kept_as_written(read, query):
    (target,) = read(WEB.replace("/health", f"/health?{query}") + "timeout = 3\nstatus = 204")
    assert (target.probe.target, target.timeout) == (f"http://127.0.0.1:1/health?{query}", 3)


@pytest.mark.parametrize(
    ("text", "warning"),
    [("$API_KEY", "write ${API_KEY}"), ("${API_KEY", "a variable is written"), ("${ A }", "a variable is written")],
)
def test_text_that_looks_like_a_variable_gets_a_warning(read, caplog, text, warning):
    assert read(f'{WEB}body_contains = "{text}"')[0].conditions.body_contains == (text,)
    assert warning in caplog.text


def test_prices_odata_and_escapes_get_no_warning(read, caplog):
    (target,) = read(WEB.replace("health", "$metadata?$top=1&c=%C3%A1") + """body_contains = ["$USD", "${'$A_B'}"]""")
    assert (target.conditions.body_contains, caplog.text) == (("$USD", "$A_B"), "")


@pytest.mark.parametrize(
    ("value", "statuses"),
    [("204", {204}), ('"204"', {204}), ('[301, "2XX"]', {301, *range(200, 300)}), ('"200-202"', {200, 201, 202})],
)
def test_status_is_a_code_a_class_a_range_or_a_list(read, value, statuses):
    assert read(f"{WEB}status = {value}")[0].conditions.statuses == statuses


@pytest.mark.parametrize("key", ["db.nodes.0", '"db.nodes[0]"', '"$.db.nodes[0]"', '"/db/nodes/0"'])
def test_a_json_key_is_a_dotted_path_or_a_pointer(read, key):
    assert read(f'{WEB}json = {{ {key} = "UP" }}')[0].conditions.json == ((("db", "nodes", "0"), "UP"),)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "cp1252"])
def test_a_file_saved_on_windows_is_read(read, encoding):
    assert read(WEB.replace('"a"', '"facturación"').replace("\n", "\r\n"), encoding)[0].name == "facturación"


def test_a_name_with_decomposed_accents_is_the_same_name(read):
    assert read(WEB.replace('"a"', '"facturacio\u0301n"'))[0].name == "facturación"


def test_secrets_reach_the_probe_and_no_display(read):
    url = "https://user:${SECRET}@${HOST}/hook/${SECRET}?key=${SECRET}"
    (target,) = read(f'[[target]]\nname = "a"\nurl = "{url}"\nheaders = {{ Authorization = "Bearer ${{SECRET}}" }}')
    assert target.headers == (("Authorization", f"Bearer {SECRET}"),)
    assert target.probe.target.startswith("https://user:s3cr3t%2Fand%2Bmore%230123@db.internal/")
    assert target.shown == "https://***@db.internal/hook/***"
    assert "s3cr3t" not in repr(target) + target.redact(f"{SECRET} {target.probe.target}")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (WEB + "intervall = 5", "line 4: target “a”: intervall: is unknown; did you mean “interval”?"),
        (WEB + 'period = "5s"', "did you mean “heartbeat”?"),
        (WEB + WEB, "line 5: target “a”: name: another target already has this name"),
        (WEB.replace('"a"', '"Default"'), "name: must be another name"),
        (WEB.replace('"a"', '"a b"'), "name: must be a name of up to 64"),
        (WEB.replace('name = "a"\n', ""), "line 1: name: is missing"),
        ('[[target]]\nname = "a"', "url: is missing"),
        (WEB.replace("http:", "ftp:"), "line 3: target “a”: url: must be"),
        (WEB.replace("health", "a,http://b/"), "--targets"),
        (WEB.replace("http:", "tcp:") + "status = 200", "status: a target of kind tcp cannot have this key"),
        (WEB + 'certificate_valid_for = "9d"', "a target of kind http cannot"),
        (WEB.replace("http:", "https:") + "certificate_valid_for = 14", "a time with its unit"),
        (WEB + 'heartbeat = "5s"', "url: a target of kind heartbeat cannot"),
        (WEB + 'grace = "5s"', "grace: a target of kind http cannot"),
        (WEB + "interval = 0", "interval: must be a time between 0.1s and 1d"),
        (WEB + "interval = true", "interval: must be a time"),
        (WEB + "interval = nan", "interval: must be a time"),
        (WEB + 'interval = "1.500"', "interval: "),
        (WEB + "interval = 5s", "line 4: "),
        (WEB + "failures = 1.5", "failures: must be"),
        (WEB + "objective = 99", "objective: must be"),
        (WEB + 'max_latency = "3s"', "max_latency: cannot exceed timeout (2 s)"),
        (WEB + "status = []", "status: must be"),
        (WEB + "status = 999", "status: must be"),
        (WEB + 'headers = { Authorization = "Bearer $API_KEY" }', "write ${API_KEY}"),
        (BEAT + 'token = "%HEARTBEAT_TOKEN%"', "write ${HEARTBEAT_TOKEN}"),
        (WEB + 'body_matches = "("', "body_matches: must be a regular expression"),
        (WEB + 'body_contains = ""', "body_contains: must be"),
        (WEB + 'json = "UP"', "json: must be a table"),
        (WEB + "json = { a = [1] }", "json: must be a table"),
        (WEB + 'headers = { A = "${SECRET}\\nB: c" }', "headers: must be a table"),
        (WEB + 'headers = { A = "${UNSET}" }', "UNSET"),
        (BEAT + 'token = "short"', "token: must be"),
        (WEB.replace("[[target]]", "[target]"), "target: each target starts with [[target]]"),
        (WEB.replace("[[target]]", "[[targets]]"), "targets: is unknown; did you mean “target”?"),
        ("interval = 5\n" + WEB, "line 1: interval: must be below a [[target]] line"),
        ("", "target: the file must have"),
        (f"```toml\n{WEB}```", "line 1: is not valid TOML; remove the ``` lines"),
        ("version = 2\n" + WEB, "version 2"),
    ],
)
def test_a_bad_file_is_refused_with_its_key_and_cause(read, text, error):
    with pytest.raises(ConfigurationError, match=re.escape(error)) as caught:
        read(text)
    assert SECRET not in str(caught.value)


def test_every_bad_target_is_reported(read):
    with pytest.raises(ConfigurationError) as caught:
        read(WEB + "x = 1\n" + WEB + WEB + "failures = 0")
    assert re.findall(r"line (\d+)", str(caught.value)) == ["4", "11"]


def test_two_names_with_one_key_are_refused(read):
    one, other = "host-27511", "host-110537"
    assert target_key(one) == target_key(other)
    with pytest.raises(ConfigurationError, match=f"the same ids as “{one}”"):
        read(WEB.replace('"a"', f'"{one}"') + WEB.replace('"a"', f'"{other}"'))


def test_a_timeout_must_end_before_the_deadline(tmp_path):
    (path := tmp_path / "t.toml").write_text(WEB + "timeout = 5")
    with pytest.raises(ConfigurationError, match="CHECK_DEADLINE"):
        targets_file.load(Settings(targets=str(path), check_deadline=5))


def test_the_log_manager_reads_the_names_despite_a_syntax_error(tmp_path):
    (path := tmp_path / "t.toml").write_text(BEAT + "grace = 5 min")
    assert targets_file.read_names(Settings(targets=str(path))) == {target_key("a"): "a"}


def test_the_log_manager_reads_the_names_without_the_secrets(tmp_path):
    (path := tmp_path / "t.toml").write_text(BEAT + 'token = "${SOME_UNSET_TOKEN}"')
    assert targets_file.read_names(Settings(targets=str(path))) == {target_key("a"): "a"}
    assert (
        targets_file.read_names(Settings(targets=str(tmp_path / "missing")))
        == targets_file.read_names(Settings())
        == {}
    )


@pytest.mark.parametrize("page", ["docs/targets.md", "docs/es/targets.md"])
def test_the_examples_of_the_manual_are_valid(tmp_path, page):
    examples = re.findall(r"```toml\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    assert examples
    variables = {"APP_BROKER_URL": "redis://broker.example/0", "EXPORT_TOKEN": SECRET}
    for example in examples:
        (path := tmp_path / "t.toml").write_text(example)
        assert len(read_targets(path, variables.get)) == example.count("[[target]]")


CRON = '[[target]]\nname = "a"\ncron = "@daily"\n'
WINDOW = WEB + "[[maintenance]]\n"


def test_a_cron_job_has_a_time_zone_and_a_grace_like_any_heartbeat(read):
    (target,) = read(CRON + 'timezone = "America/Bogota"')
    assert (str(target.probe.cron), target.probe.grace, target.failures) == ("0 0 * * * (America/Bogota)", 8_640, 1)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (CRON.replace("@daily", "0 0 31 2 *"), "cron: must be a cron expression"),
        (CRON.replace("@daily", "every day"), "cron: must be a cron expression"),
        (CRON + 'timezone = "Bogota"', "timezone: must be a time zone"),
        (CRON + 'timezone = "../etc"', "timezone: must be a time zone"),
        (CRON + 'heartbeat = "1h"', "cron: cannot be combined with heartbeat"),
        (BEAT + 'timezone = "UTC"', "timezone: can only be combined with cron"),
        (WINDOW + 'cron = "@daily"', "duration, end"),
        (WINDOW + 'cron = "@daily"\nduration = 30', "duration: must be a time with its unit"),
        (WINDOW + 'cron = "* 3 * * *"\nduration = "1h"', "duration: must be less than the time between two windows"),
        (WINDOW + 'cron = "@daily"\nduration = "1h"\ntargets = ["b"]', "line 7: maintenance.0.targets: there is no"),
        (WINDOW + 'start = "2027-01-02 10:00"\nend = "2027-01-02 09:00"', "end: must be later than start"),
        (WINDOW + 'start = "tomorrow"\nduration = "1h"', "start: must be a date and time"),
        (WEB + '[maintenance]\ncron = "@daily"', "in double brackets"),
    ],
)
def test_a_bad_schedule_is_refused(read, text, error):
    with pytest.raises(ConfigurationError, match=re.escape(error)):
        read(text)


@pytest.mark.parametrize(
    "window",
    [
        'cron = "0 22 1 3 *"\nduration = "2h"\ntimezone = "America/Bogota"',
        'start = "2027-03-01 22:00"\nend = 2027-03-02T00:00:00\ntimezone = "America/Bogota"',
        'start = 2027-03-02T03:00:00Z\nduration = "2h"',
    ],
)
def test_a_window_is_declared_once_or_by_a_schedule(tmp_path, window):
    (path := tmp_path / "targets.toml").write_text(WINDOW + window)
    (declared,), start = read_targets(path, {}.get).windows, 1_803_956_400  # 2027-03-02 03:00 UTC
    found = [list(declared.list_occurrences(at, at)) for at in (start - 1, start, start + 7_199, start + 7_200)]
    assert found == [[], [(start, start + 7_200)], [(start, start + 7_200)], []]


def test_the_version_depends_on_the_content_and_not_on_the_layout(tmp_path):
    def read_version(text):
        (path := tmp_path / "targets.toml").write_bytes(text.encode())
        return read_targets(path, {}.get).version

    assert read_version(WEB) == read_version(f"# a note\n{WEB}".replace("\n", "\r\n")) != read_version(BEAT)


@pytest.mark.parametrize(
    ("keys", "said"),
    [
        ('broker = "sqs://"', "broker: debe ser la dirección de un broker Redis o RabbitMQ"),
        ('broker = "redis://:s3/cr3t@127.0.0.1/0"', "%2F"),
        ('queue = "emails"', "queue: solo puede ir junto con broker"),
        ('broker = "redis://127.0.0.1"\nstatus = 200', "status: un destino de tipo queue no admite"),
        ('broker = "redis://127.0.0.1"\nmax_wait = 0', "max_wait: debe ser un tiempo"),
        ('url = "http://127.0.0.1:1"\nbody = "ok"', "body_contains"),
        ('url = "http://127.0.0.1:1"\nmethod = "HEAD"\nbody_contains = "ok"', "method: la respuesta a HEAD"),
    ],
)
def test_a_bad_queue_or_request_is_refused_before_anything_starts(tmp_path, keys, said):
    (tmp_path / "targets.toml").write_text(f'[[target]]\nname = "a"\n{keys}\n')
    with use_language("es"), pytest.raises(ConfigurationError, match=said) as refusal:
        load_checked(Settings.load({"TARGETS": str(tmp_path / "targets.toml")}))
    assert "cr3t" not in str(refusal.value)
