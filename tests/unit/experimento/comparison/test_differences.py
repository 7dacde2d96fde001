"""What differs between two sides, and whether it is the test or the system."""

import json
import re
import shutil
from dataclasses import fields, replace
from pathlib import Path
from typing import get_args

import pytest
from pydantic import BaseModel

from comun.config.settings import Settings
from comun.installation import ROOT
from experimento.comparison.aspects import Aspect
from experimento.comparison.comparability import find_differences
from experimento.comparison.differences import Difference, Differences, compare_experiments
from experimento.comparison.key_classes import find_class
from experimento.runs.models import Provenance, RunPlan
from experimento.runs.run_folder import Run, read_run
from experimento.system.file.schema import Experiment
from experimento.system.reading import parse_system
from experimento.system.suite import load_suite_system
from tests.support.made_run import make_run

SAME = Differences([], [], [], [])
STORED_RUNS = sorted(path.parent for path in (ROOT / "tests" / "fixtures").glob("*/runs/*/run.json"))
MADE_WITH = {"machine": {"cores": 2}, "commit": "a" * 40, "changes": None, "versions": {"celery": "5.7.0"}}
CRASH = {"name": "crash", "action": "command", "arguments": {}, "lasts": 5.0, "is_repeated": False}
KILL = {**CRASH, "name": "web-kill", "action": "kill", "arguments": {"process": "web"}}
FILE = """
name = "shop"
[put]
url = "http://127.0.0.1:${PORT:-5300}/pay"
token = "first-token"
body_file = "order.json"
[request]
where = { "/paid" = true }
[[fault]]
name = "crash"
inject = "./ctl stop ${VICTIM:-payments}"
undo = "./start payments"
[[fault]]
name = "unused"
inject = "./stop stock"
undo = "./start stock"
[[process]]
name = "web"
pid_file = "web.pid"
start = "./serve"
[monitor]
log = "monitor.log"
down = "is DOWN"
period = "5s"
[require]
that = ["service>=99%"]
"""


@pytest.fixture(autouse=True)
def _keep_digest_keys_apart(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def own_run(text=FILE, *, variables=None, url="", files=None, left_out=(), is_cut=False, var_dir="var", **plan):
    system = parse_system(text, Path("experiment.toml"), (variables or {}).get)
    recorded = {
        "experiment": system.tables.name,
        "experiment_file": (system.at(url) if url else system).list_entries(Path(var_dir)),
        "system_files": {"digests": files or {}, "left_out": list(left_out), "is_cut": is_cut},
        "made_with": MADE_WITH,
        "fault": CRASH,
    }
    return Run("own", [], plan=recorded | plan)


def suite_run(settings=None, **made_with):
    made_with = {**MADE_WITH, "of": "suite", "code": "c0de", "edits": [], "settings": settings or {}, **made_with}
    return Run("suite", [], plan={"made_with": made_with})


def edited(old, new, **options):
    assert old in FILE
    return own_run(FILE.replace(old, new), **options)


def list_names(differences):
    return [item.name for item in differences.of_test], [item.name for item in differences.of_system]


def list_schema_keys(model, prefix=""):
    """Yield the keys as a run records them. Uploads, parts and captures are one value each."""
    for attribute, definition in model.model_fields.items():
        key = prefix + (definition.alias or attribute)
        annotation = definition.annotation
        tables = [kind for kind in (annotation, *get_args(annotation)) if type(kind) is type(BaseModel)]
        is_optional_table = type(None) in get_args(annotation)
        if tables and (not prefix or is_optional_table):
            yield from list_schema_keys(tables[0], f"{key}.")
        else:
            yield key


def test_every_key_has_a_class():
    keys = [*list_schema_keys(Experiment), *(item.metadata["variable"] for item in fields(Settings))]
    keys += [f"run.{key}" for key in RunPlan.__annotations__]
    keys += [f"run.made_with.{key}" for key in Provenance.__annotations__]
    assert {"request.id.json", "fault.inject", "monitor.down", "put.parts"} <= set(keys)
    assert [key for key in keys if find_class(key) is None] == []


def test_a_key_from_a_later_release_is_part_of_the_test():
    differences = compare_experiments([own_run()], [own_run(warm_up=3)])
    assert differences.of_test == [Difference("warm_up", "—", "3")]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('name = "shop"', 'name = "with-tactic"'),
        ('period = "5s"', "period = 5"),
        ('period = "5s"', 'period = "${PERIOD:-5000ms}"\nrepeat = 30'),
        ("${PORT:-5300}", "5300"),
        ("first-token", "second-token"),
        ("[request]", 'method = "post"\n[request]\nstatus = [204, 202, 201, 200]'),  # defaults, written out
        ('name = "crash"', 'name = "crash"\ncomponent = "crash"\nlasts = 5\nrecovers = "1m"'),
        ("./stop stock", "./stop everything"),
        ("service>=99%", "service>=90%"),
        ("[require]", "[load]\nseed = 4\nduration = 60\n[require]"),
    ],
)
def test_names_spellings_credentials_and_unused_faults_are_no_difference(old, new):
    assert compare_experiments([own_run()], [edited(old, new)]) == SAME


@pytest.mark.parametrize(
    ("old", "new", "fault", "of_test", "of_system"),
    [
        ("./ctl stop ${", "./clt stop ${", CRASH, ["inject del fallo «crash»"], []),
        ("/pay", "/pay?cached=1", CRASH, ["[put] url"], []),
        ('where = { "/paid" = true }', "", CRASH, ["[request] where"], []),
        ("[monitor]", '[[setup]]\nurl = "http://127.0.0.1:5300/in"\n[monitor]', CRASH, ["[[setup]] 1, url"], []),
        ("is DOWN", "no heartbeat", CRASH, ["[monitor] down"], []),
        ('period = "5s"', 'period = "5s"\nup = "UP"\npoll = 1', CRASH, ["[monitor] up", "[monitor] poll"], []),
        ('period = "5s"', 'period = "1s"\ntimeout = 60', CRASH, ["[monitor] timeout"], ["[monitor] period"]),
        ('monitor.log"\ndown = "is', 'beat.log"\ndown = "seems', CRASH, [], ["[monitor] log", "[monitor] down"]),
        ("web.pid", "other.pid", KILL, ["pid_file del proceso «web»"], []),  # what the fault kills
        ("web.pid", "other.pid", CRASH, [], ["pid_file del proceso «web»"]),
        ("./serve", "./serve --watchdog", KILL, [], ["start del proceso «web»"]),
        ("./ctl stop ${", "./clt stop ${", KILL, [], []),
    ],
)
def test_an_edit_of_the_file_changes_the_test_or_the_system_and_no_exit_code(old, new, fault, of_test, of_system):
    before = own_run(fault=fault)
    after = edited(old, new, fault=fault)
    assert list_names(compare_experiments([before], [after])) == (of_test, of_system)
    assert find_differences([before, after]) == {}


@pytest.mark.parametrize("key", ["status = [429]", 'where = { "/api" = "slow" }', 'headers = { X-View = "fast" }'])
def test_another_reading_of_the_same_url_changes_the_test(key):
    text = FILE.replace('log = "monitor.log"\ndown = "is DOWN"', 'url = "http://127.0.0.1:5301/"\nKEY')
    differences = compare_experiments([own_run(text.replace("KEY", ""))], [own_run(text.replace("KEY", key))])
    assert list_names(differences) == ([f"[monitor] {key.split()[0]}"], [])


def test_a_load_without_a_fault_does_not_depend_on_the_monitor():
    runs = [own_run(), edited("monitor.log", "other.log")]
    for run in runs:
        del run.plan["fault"]
    assert compare_experiments(runs[:1], runs[1:]) == SAME


@pytest.mark.parametrize(
    ("key", "written", "stored"),  # `stored` is what release 1.10.0 made of it
    [
        ("fault.inject", "echo 'tr0mpeta' | sudo -S stop", "echo 'tr0mpeta' | sudo -S stop"),
        ("fault.inject", "sync\necho tr0mpeta | sudo -S stop", "sync\\necho tr0mpeta | sudo -S stop"),
        ("fault.inject", "supervisorctl -p tr0mpeta stop api", "supervisorctl -p tr0mpeta stop api"),
        ("fault.inject", "redis-cli save && cp -a data copy", "redis-cli save && cp -a *** copy"),
        ("put.body", '{"pswd": 7713, "llave": "tr0mpeta"}', '{"llave": "tr0mpeta", "pswd": 7713}'),
    ],
)
def test_what_an_earlier_release_masked_otherwise_is_no_change(key, written, stored):
    old = '"./ctl stop ${VICTIM:-payments}"' if key == "fault.inject" else '_file = "order.json"'
    new = json.dumps(written) if key == "fault.inject" else f" = {json.dumps(written)}"
    before, after = edited(old, new), edited(old, new)
    entry = next(entry for entry in before.plan["experiment_file"] if entry["key"] == key)
    entry["value"] = stored
    del entry["digest"]
    unrecorded = ["lo enmascarado de " + ("[put] body" if key == "put.body" else "inject del fallo «crash»")]
    assert compare_experiments([before], [after]) == Differences([], [], [], unrecorded)
    real_change = compare_experiments([before], [own_run()])
    assert real_change.of_test
    assert "tr0mpeta" not in str(real_change)


def test_a_long_body_that_was_stored_with_its_secret_is_not_compared():
    body = json.dumps({"llave": "tr0mpeta", "text": "x " * 1_000})
    before, after = (edited('_file = "order.json"', f" = '{body}'") for _side in range(2))
    assert compare_experiments([before], [after]) == SAME
    (entry,) = (entry for entry in before.plan["experiment_file"] if entry["key"] == "put.body")
    entry["value"] = f"{body[:1_000]}… (+{len(body) - 1_000}) 0123456789ab"
    del entry["digest"]
    assert compare_experiments([before], [after]) == Differences([], [], [], ["lo enmascarado de [put] body"])


def request_run(keys, **options):
    """Return a run whose `[put]` has these keys, or whose address ends with this text."""
    if keys.startswith(("/", "?")):
        return edited("/pay", f"/pay{keys}", **options)
    return edited('body_file = "order.json"', keys, **options)


def store_as_released(run, key, text):
    """Replace an entry with the text that release 1.12.0 stored for it."""
    entries = [entry for entry in run.plan["experiment_file"] if entry["key"] != key]
    run.plan["experiment_file"] = [*entries, {"key": key, "value": text}]
    return run


@pytest.mark.parametrize(
    ("label", "keys"),
    [
        ("[put] url", "?code=VALUE"),
        ("[put] url", "/T4xQ9VALUE/send"),
        ("[put] headers", 'headers = { X-Admin = "VALUE" }'),
        ("[put] cookies", 'cookies = { plan = "VALUE" }'),
        ("[put] body", 'body = { items = [{ code = "VALUE" }] }'),
        ("[put] body", 'body = "say VALUE"'),
        ("[put] form", 'form = { code = "VALUE" }'),
        ("[put] parts", 'parts = [{ name = "note", content = "VALUE" }]'),
    ],
)
def test_another_value_of_the_request_is_noticed_with_a_common_key_and_named_as_unknown_without_one(label, keys):
    before = request_run(keys.replace("VALUE", "trompeta"))
    assert compare_experiments([before], [request_run(keys.replace("VALUE", "trompeta"))]) == SAME
    for after in (
        request_run(keys.replace("VALUE", "girasol")),
        request_run(keys.replace("VALUE", "${WHO}"), variables={"WHO": "girasol"}),
    ):
        differences = compare_experiments([before], [after])
        assert list_names(differences) == ([label], [])
        assert "trompeta" not in str(differences)
    elsewhere = request_run(keys.replace("VALUE", "girasol"), var_dir="other")
    differences = compare_experiments([before], [elsewhere])
    assert differences.of_test == []
    assert f"lo enmascarado de {label}" in differences.unrecorded
    assert find_differences([before, elsewhere]) == {}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("?a=1", "?b=1"),
        ("?a=1", "?a=1&b=1"),
        ("body = { a = 1 }", "body = { a = 1, b = 1 }"),
        ('body = "a=1"', 'body = "b=1"'),
        ('body = "hello"', ""),
        ('headers = { X-A = "1" }', 'headers = { X-B = "1" }'),
    ],
)
def test_without_a_common_key_the_names_of_a_request_are_compared(before, after):
    assert len(compare_experiments([request_run(before)], [request_run(after, var_dir="other")]).of_test) == 1


@pytest.mark.parametrize(
    "keys",
    [
        'headers = { Authorization = "Bearer VALUE", Accept = "text/html" }',
        'headers = { Cookie = "${COOKIE}" }',
        'body = { user = "ana", password = "${PASSWORD}" }',
        "?page=2&k=${API_KEY}",
    ],
)
def test_a_renewed_credential_makes_no_other_request(keys):
    before, after = (
        request_run(keys.replace("VALUE", secret), variables=dict.fromkeys(("COOKIE", "PASSWORD", "API_KEY"), secret))
        for secret in ("tr0mpeta", "gira sol&1")
    )
    assert compare_experiments([before], [after]) == SAME


@pytest.mark.parametrize(
    ("keys", "key", "stored"),
    [
        ("?a=6&token={id}", "put.url", "http://127.0.0.1:5300/pay?a=6&token=***"),
        ("/T4xQ9fLm2ZpR7vKd/send", "put.url", "http://127.0.0.1:5300/pay/T4xQ9fLm2ZpR7vKd/send"),
        ('headers = { X-Admin = "trompeta" }', "put.headers", '{"x-admin": "trompeta"}'),
        ('body = "who=trompeta&n=1"', "put.body", "who=trompeta&n=1"),
        ('body = "who=trompeta&pin=1"', "put.body", "***"),
        ('parts = [{ name = "pin", content = "1" }]', "put.parts", '[{"content": "***", "name": "***"}]'),
    ],
)
def test_a_request_that_an_earlier_release_stored_whole_is_masked_and_is_no_change(keys, key, stored):
    released = store_as_released(request_run(keys), key, stored)
    assert compare_experiments([released], [released]) == SAME
    label = f"[put] {key.removeprefix('put.')}"
    assert compare_experiments([released], [request_run(keys)]) == Differences(
        [], [], [], [f"lo enmascarado de {label}"]
    )
    change = compare_experiments([released], [own_run()])
    assert change.of_test
    assert not re.search("trompeta|T4xQ", str(change))


def test_two_runs_of_an_earlier_release_still_differ_in_a_value():
    before, after = (store_as_released(own_run(), "put.url", f"http://127.0.0.1:5300/pay?a={a}") for a in "67")
    (difference,) = compare_experiments([before], [after]).of_test
    assert difference.after == "http://127.0.0.1:5300/pay?a=*** (variante 2)"


def test_the_path_that_an_earlier_release_stored_is_masked_when_its_run_is_read(tmp_path):
    stored = ROOT / "tests" / "fixtures" / "c8426f13" / "runs" / "20270109-135701-stream"
    folder = shutil.copytree(stored, tmp_path / "run")
    plan = (folder / "run.json").read_text()
    (folder / "run.json").write_text(plan.replace("/stream", "/hooks/T4xQ9fLm2ZpR7vKd/send"))
    run = read_run(folder)
    assert (run.plan["request"], run.plan["url"][-15:]) == ("GET /hooks/***/send", "/hooks/***/send")


def test_the_fault_is_compared_by_its_definition():
    renamed = edited('"crash"', '"outage"', fault={**CRASH, "name": "outage"})
    assert compare_experiments([own_run()], [renamed]) == SAME
    shorter = compare_experiments([own_run()], [own_run(fault={**CRASH, "lasts": 1})])
    assert shorter.of_test == [Difference("duración del fallo (s)", "5", "1")]
    other = compare_experiments([own_run()], [own_run(fault={**CRASH, "name": "unused"})])
    assert Difference("fallo", "crash", "unused") in other.of_test


def test_a_variable_is_compared_if_its_value_is_public_and_named_otherwise():
    public = compare_experiments([own_run()], [own_run(variables={"VICTIM": "stock"})])
    assert public.of_test == [Difference("inject del fallo «crash»", "./ctl stop payments", "./ctl stop stock")]
    private = compare_experiments([own_run(variables={"VICTIM": "uno"})], [own_run(variables={"VICTIM": "dos"})])
    assert private == Differences([], [], [], ["el valor de ${VICTIM}"])


def test_another_url_changes_the_test():
    (difference,) = compare_experiments([own_run()], [own_run(url="http://127.0.0.1:5301/pay")]).of_test
    assert difference == ("[put] url", "http://127.0.0.1:5300/pay", "http://127.0.0.1:5301/pay")


def test_the_suite_may_be_anywhere_but_not_be_asked_for_another_target(tmp_path):
    def run_at(url):
        entries = load_suite_system(Settings(var_dir=tmp_path), url).list_entries()
        return Run("suite", [], plan={**suite_run().plan, "experiment_file": entries})

    usual = run_at("http://127.0.0.1:5300")
    assert compare_experiments([usual], [run_at("http://127.0.0.1:5301/status")]) == SAME
    other_target = compare_experiments([usual], [run_at("http://127.0.0.1:5300/status?target=db")])
    assert list_names(other_target) == (["[put] url"], [])


def test_a_change_under_a_mask_is_noticed_with_a_common_key_and_named_as_unknown_without_one():
    before = edited("./start payments", "./seed trompeta")
    (difference,) = compare_experiments([before], [edited("./start payments", "./seed girasol")]).of_test
    assert difference == ("undo del fallo «crash»", "./seed *** (variante 1)", "./seed *** (variante 2)")

    elsewhere = edited("./start payments", "./seed girasol", var_dir="other")
    differences = compare_experiments([before], [elsewhere])
    assert differences.of_test == []
    assert "lo enmascarado de undo del fallo «crash»" in differences.unrecorded
    assert compare_experiments([before], [edited("./start payments", "./sow x", var_dir="other")]).of_test


def test_a_long_value_is_shown_where_it_differs():
    before, after = (edited("./start payments", f"./start {'-x ' * 200}--{name}") for name in ("one", "two"))
    (difference,) = compare_experiments([before], [after]).of_test
    assert (difference.before[-5:], difference.after[-5:]) == ("--one", "--two")
    assert len(difference.before) < 50


def test_the_runs_of_a_side_that_disagree_are_joined():
    differences = compare_experiments([own_run(rate=10), own_run(rate=20)], [own_run(rate=20)])
    assert differences.of_test == [Difference("ritmo (por s)", "10 ≠ 20", "20")]


def test_changed_added_and_removed_files_are_named_but_not_what_a_run_left_out():
    before = own_run(files={"app.py": "1", "old.py": "1", "same.py": "1", "b.toml": "1"}, left_out=["orders.txt"])
    after = own_run(files={"app.py": "2", "new.py": "1", "same.py": "1", "orders.txt": "1"}, left_out=["b.toml"])
    assert compare_experiments([before], [after]) == Differences([], [], ["app.py", "new.py", "old.py"], [])


def test_a_file_beyond_the_limit_is_unknown_and_not_removed():
    differences = compare_experiments([own_run(files={"app.py": "1"})], [own_run(is_cut=True)])
    assert differences == Differences([], [], [], ["los archivos del sistema que superan el límite"])


def test_a_file_that_the_request_sends_is_part_of_the_test():
    differences = compare_experiments([own_run(files={"order.json": "1"})], [own_run(files={"order.json": "2"})])
    assert list_names(differences) == (["contenido de order.json"], [])


@pytest.mark.parametrize(
    ("inject", "file", "is_test"),
    [
        ("./break.sh web", "break.sh", True),
        ("bash -e faults/break.sh", "faults/break.sh", True),
        ("sleep 1 && SHARE=1 venv/bin/python3 -u ./chaos.py", "chaos.py", True),
        ("pkill -f app.py", "app.py", False),  # it is the victim
        ("./start --broken", "start", True),  # `undo` runs it too, but the edit may have weakened the fault
    ],
)
def test_a_script_that_inject_runs_is_part_of_the_test(inject, file, is_test):
    before, after = (edited("./ctl stop ${VICTIM:-payments}", inject, files={file: digest}) for digest in "12")
    assert list_names(compare_experiments([before], [after])) == ([f"script del fallo, {file}"] if is_test else [], [])


@pytest.mark.parametrize("change", [{"changes": "f00d"}, {"commit": "b" * 40}, {"versions": {"celery": "6.0"}}])
def test_the_suites_code_is_not_that_of_another_system(change):
    before = own_run()
    after = own_run(made_with=MADE_WITH | change)
    assert compare_experiments([before], [after]) == SAME
    assert find_differences([before, after]) == {}


@pytest.mark.parametrize(("file", "differs"), [("/srv/experimento/faults/stock.toml", True), ("stock.toml", False)])
def test_only_the_suites_own_baseline_is_its_code(file, differs):
    plan = {"experiment": "stock", "system_options": ["--experiment", file]}
    runs = [own_run(**plan), own_run(**plan, made_with=MADE_WITH | {"changes": "f00d"})]
    assert (Aspect.CODE in find_differences(runs)) is differs


def test_the_suites_code_differs_in_plain_words():
    before = suite_run()
    after = suite_run(code="beef", changes="beef")
    assert compare_experiments([before], [after]).of_system == [Difference("código", "variante 1", "variante 2")]
    assert compare_experiments([before], [suite_run(changes="only-the-readme")]) == SAME
    upgraded = suite_run(commit="b" * 40, versions={"celery": "6.0"})
    assert list_names(compare_experiments([before], [upgraded])) == ([], ["celery", "versión de la suite"])


@pytest.mark.parametrize(
    ("before", "after", "of_test", "of_system"),
    [
        ({}, {"RECEPTOR_AVAILABILITY": "0.99"}, ["RECEPTOR_AVAILABILITY"], []),
        ({}, {"RECEPTOR_MODEL": "outages?mtbf=60s"}, ["RECEPTOR_MODEL"], []),
        ({}, {"RECEPTOR_MODEL": "python:vote:ask"}, [], ["RECEPTOR_MODEL"]),
        ({"RECEPTOR_MODEL": "http://127.0.0.1:5300/"}, {}, [], ["RECEPTOR_MODEL"]),
        ({"RECEPTOR_MODEL": "outages?mtbf=1m&seed=1"}, {"RECEPTOR_MODEL": "outages?seed=2"}, [], []),
        ({}, {"RECEPTOR_SEED": "7", "MONITOR_PORT": "5300"}, [], []),
        ({}, {"MONITOR_RESEND_LIMIT": "1"}, [], ["MONITOR_RESEND_LIMIT"]),
    ],
)
def test_the_simulated_receptor_is_part_of_the_test(before, after, of_test, of_system):
    assert list_names(compare_experiments([suite_run(before)], [suite_run(after)])) == (of_test, of_system)


@pytest.mark.parametrize("folder", STORED_RUNS, ids=lambda path: f"{path.parts[-3]}-{path.name}")
def test_a_stored_run_compares_and_says_what_it_did_not_record(folder):
    run = read_run(folder)
    assert [key for key in json.loads((folder / "run.json").read_text()) if find_class(f"run.{key}") is None] == []
    differences = compare_experiments([run], [run])
    assert (differences.of_test, differences.of_system, differences.files) == ([], [], [])
    if "experiment" in run.plan and "experiment_file" not in run.plan:
        unrecorded = compare_experiments([run], [own_run()]).unrecorded
        assert {"el archivo del experimento", "los archivos del sistema"} <= set(unrecorded)


def make_open_run(*, replaces=False, **plan):
    run = make_run(40, model="open", **plan)
    return replace(run, records=[record._replace(new_connection=replaces) for record in run.records])


@pytest.mark.parametrize(
    ("before", "after", "change"),
    [
        ({}, {"replaces": True, "connection_mode": "replace"}, ("keep", "replace")),  # 1.9.0 recorded nothing
        ({}, {"replaces": True, "connections": 40}, ("keep", "replace")),  # 1.10.0 only marked its records
        ({"replaces": True, "connections": 40}, {"connection_mode": "keep", "connections": 1}, ("replace", "keep")),
        ({}, {"connection_mode": "keep", "is_connection_mode_chosen": True, "connections": 1}, None),
        ({"replaces": True}, {"replaces": True, "connection_mode": "replace"}, None),
        ({}, {"connection_mode": "replace", "connections": 40}, None),  # the server closed each connection itself
    ],
)
def test_another_way_of_connecting_is_a_change_of_the_test_and_refuses_no_comparison(before, after, change):
    runs = [make_open_run(**before), make_open_run(**after)]
    expected = [Difference("conexiones (--connections)", *change)] if change else []
    assert compare_experiments(runs[:1], runs[1:]).of_test == expected
    assert not find_differences(runs)
