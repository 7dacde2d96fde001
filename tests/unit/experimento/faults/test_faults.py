"""Measuring a fault's effect on synthetic runs, and the Chaos Toolkit documents."""

import json
import signal
from collections.abc import Iterator, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import pytest
from chaoslib.experiment import ensure_experiment_is_valid
from click.testing import CliRunner
from pydantic import PlainSerializer, TypeAdapter

from comun.config.settings import Settings
from comun.ids import new_id
from comun.messages import Status
from experimento.cli import faults, faults_run
from experimento.exits import Exit
from experimento.faults.catalogue import Fault
from experimento.faults.export import build_experiment
from experimento.faults.inject.sandbox import Sandbox
from experimento.faults.plan import ExperimentPlan, FaultLoad
from experimento.faults.report import document as table
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import FaultResult, find_longest_wait, list_shortfalls, measure_result
from experimento.faults.report.verdict_text import describe_verdict, pick_worst_exit
from experimento.faults.target import STOCK, SuiteTarget, find_target
from experimento.interrupt import interrupt_on_signals
from experimento.judgement.masking import NOTHING
from experimento.judgement.wording import explain_assumption
from experimento.reports.requirements import explain_under_fault
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.runs.trails import Trail
from tests.support.suite_faults import FAULTS
from tests.support.waiting import wait_until

SECOND = 1_000_000
START = 1_795_000_000 * SECOND
INJECTED, UNDONE = START + 7 * SECOND, START + 12 * SECOND
USERS = 20


def record(at: int, user: int, outcome: RequestOutcome = RequestOutcome.ACCEPTED, took: int = 20_000) -> Record:
    return Record(
        new_id(at, user), at, at, at + took, outcome, 200 if outcome is RequestOutcome.ACCEPTED else 503, user=user
    )


def every_quarter(until: int = 24 * SECOND) -> Iterator[tuple[int, int]]:
    """Yield (time, user) for one request per user every quarter of a second."""
    for at in range(START, START + until, SECOND // 4):
        for user in range(USERS):
            yield at + user * 1_000, user


def run_of(records: Sequence[Record], whole: dict[str, int] | None = None, **found: int) -> Run:
    """Return a reconciled run. `whole` maps ids to end-to-end times in microseconds; other checks take 50 ms."""
    known = whole or {}
    trails = {
        each.id: Trail(Status.AVAILABLE, (each.intended, *[each.intended + known.get(each.id, 50_000)] * 4))
        for each in records
        if each.outcome is RequestOutcome.ACCEPTED and each.id
    }
    reconciliation: dict[str, Any] = {kind: {"count": found.get(kind, 0)} for kind in ("lost", "duplicated")}
    return Run("run", list(records), trails, {**reconciliation, "lost_checks": found.get("lost_checks", 0)})


def judged(run: Run, fault: str = "platform-pause") -> tuple[FaultResult, list[str]]:
    found = measure_result(FAULTS[fault], run, INJECTED, UNDONE, unknown=0, steady=True)
    return found, list_shortfalls(FAULTS[fault], found)


def test_unknown_outcomes_get_a_short_verdict_that_blames_no_service_and_repeats_no_warning() -> None:
    made = [record(at, user) for at, user in every_quarter()]
    plan = {"experiment": "shop", "status_only": True, "warnings": ["el testigo conoce otros ids"]}
    run = Run("run", made, {}, {"accepted": len(made), "cut": len(made)}, plan)
    result, shortfalls = judged(run)
    fault_run = FaultRun(FAULTS["platform-pause"], result=result)
    checklist = "\n".join(table.list_requirement_lines(fault_run))
    assert shortfalls == []
    assert describe_verdict(fault_run).endswith("nadie dice qué fue de las peticiones aceptadas")
    assert checklist.count("el cuerpo de la respuesta") == checklist.count("otros ids") == 1


def test_a_system_is_held_to_the_share_that_its_own_file_requires() -> None:
    made = [
        record(at, user, RequestOutcome.REFUSED if user == 0 else RequestOutcome.ACCEPTED)
        for at, user in every_quarter()
    ]
    run = run_of(made)
    assert judged(run, "platform-pause")[1] == ["service", "recovery"]
    assert judged(replace(run, plan={"requirements": ["p99<1s", "service>=90%"]}))[1] == []


def test_a_fault_without_impact_is_met_with_zero_recovery_time() -> None:
    found, wrong = judged(run_of([record(at, user) for at, user in every_quarter()]))
    assert wrong == []
    assert (found.recovery, found.outage, found.lost) == (0, 20_000, 0)
    assert [part.service.ratio for part in (found.before, found.during, found.after, found.whole)] == [1.0] * 4


def test_requests_refused_only_during_the_fault_count_in_that_phase_with_zero_recovery_time() -> None:
    def outcome(at: int) -> RequestOutcome:
        return RequestOutcome.REFUSED if INJECTED <= at < UNDONE else RequestOutcome.ACCEPTED

    found, wrong = judged(run_of([record(at, user, outcome(at)) for at, user in every_quarter()]))
    assert (found.before.service.ratio, found.during.service.ratio, found.after.service.ratio) == (1.0, 0.0, 1.0)
    assert found.recovery == 0
    assert found.outage == 5 * SECOND + 20_000  # from the first refused one to the one that was accepted
    assert wrong == ["service"]
    assert judged(run_of([record(at, user, outcome(at)) for at, user in every_quarter()]), "broker-pause")[1] == []


@pytest.mark.parametrize(("longer", "is_slow"), [(2, False), (6, True)])
def test_recovery_time_runs_from_the_end_of_the_fault_until_the_service_is_back(longer: int, is_slow: bool) -> None:
    back = UNDONE + longer * SECOND
    made = [
        record(at, user, RequestOutcome.REFUSED if UNDONE <= at < back else RequestOutcome.ACCEPTED)
        for at, user in every_quarter()
    ]
    found, wrong = judged(run_of(made), "broker-pause")
    assert found.recovery is not None
    assert back - SECOND < UNDONE + found.recovery <= back
    assert wrong == []  # the broker's faults have ten seconds
    assert ("recovery" in judged(run_of(made))[1]) is is_slow


def test_a_service_that_never_comes_back_has_no_recovery() -> None:
    made = [
        record(at, user, RequestOutcome.REFUSED if at > INJECTED else RequestOutcome.ACCEPTED)
        for at, user in every_quarter()
    ]
    found, wrong = judged(run_of(made), "broker-pause")
    assert found.recovery is None
    assert wrong == ["recovery"]


def test_recovery_time_includes_the_faults_backlog_but_not_a_later_one() -> None:
    made = [record(at, user) for at, user in every_quarter()]
    drained = UNDONE + 3 * SECOND
    late = {each.id: drained - each.intended for each in made if each.id and INJECTED <= each.intended < drained}
    found, _wrong = judged(run_of(made, late))
    assert found.recovery is not None
    assert abs(UNDONE + found.recovery - drained) <= 200_000
    again = {each.id: 2 * SECOND for each in made if each.id and each.intended > UNDONE + 6 * SECOND}
    assert judged(run_of(made, again))[0].recovery == 0


def test_a_loss_or_a_duplicate_always_breaks_the_accounting() -> None:
    made = [record(at, user) for at, user in every_quarter()]
    for found in ({"lost": 1}, {"lost_checks": 1}, {"duplicated": 2}):
        assert judged(run_of(made, **found))[1] == ["accounting"]
    played = FaultRun(FAULTS[NOTHING], None, judged(run_of(made, lost=3))[0])
    assert pick_worst_exit([played]) is Exit.BROKEN
    assert "la contabilidad no cuadra" in table.render_markdown([played])


def test_a_check_still_in_flight_at_the_end_is_reported_as_held() -> None:
    run = run_of([record(at, user) for at, user in every_quarter()])
    found, wrong = judged(replace(run, reconciliation={"in_flight": 2}))
    assert (found.held, wrong) == (2, ["held"])
    assert "2 siguen sin respuesta" in describe_verdict(FaultRun(FAULTS["platform-pause"], run, found))


def test_an_unreconciled_fault_run_is_inconclusive() -> None:
    run = run_of([record(at, user) for at, user in every_quarter()])
    found, wrong = judged(replace(run, reconciliation=None))
    played = FaultRun(FAULTS["platform-pause"], run, found)
    assert (found.lost, found.duplicated, wrong) == (None, None, [])
    assert pick_worst_exit([played]) is Exit.INCONCLUSIVE
    assert "| — | — |" in table.render_markdown([played])
    assert "sin contabilizar" in describe_verdict(played)


def test_a_described_system_without_processes_is_not_the_suite(tmp_path: Path) -> None:
    path = tmp_path / "experiment.toml"
    path.write_text('name = "shop"\n[app]\n[put]\nurl = "http://shop/{id}"\n')
    assert find_target(Settings(), path).system.tables.name == "shop"
    for own in (STOCK, ""):
        assert isinstance(find_target(Settings(), own), SuiteTarget)


def test_one_clients_outage_is_not_the_sum_of_two_clients() -> None:
    made = [record(START, 1), record(START + SECOND, 1, RequestOutcome.FAILED), record(START + 3 * SECOND, 1)]
    made += [record(START + 2 * SECOND, 2, RequestOutcome.FAILED), record(START + 4 * SECOND, 2)]
    assert find_longest_wait(made) == 2 * SECOND + 20_000
    assert find_longest_wait([each._replace(user=None) for each in made]) == 0


def test_there_are_more_than_thirty_faults_each_a_valid_experiment_that_json_can_hold() -> None:
    assert len(FAULTS) > 30
    assert all(name == fault.name for name, fault in FAULTS.items())
    for fault in FAULTS.values():
        document = json.loads(
            json.dumps(build_experiment(ExperimentPlan(fault, FaultLoad(), Path("/out")), Path("/var")))
        )
        ensure_experiment_is_valid(document)


def test_an_error_of_the_load_points_to_its_output() -> None:
    fault_run = FaultRun(FAULTS[NOTHING], failed=("La carga ha terminado con el código 69.",), output="out/output.txt")
    assert table.list_requirement_lines(fault_run) == [
        "✕ no se pudo hacer: La carga ha terminado con el código 69",
        "  Vea los detalles en out/output.txt",
    ]


def test_the_page_has_a_picture_of_each_fault_and_escapes_what_others_wrote() -> None:
    made = run_of([record(at, user) for at, user in every_quarter()])
    good = FaultRun(FAULTS["platform-kill"], made, judged(made)[0])
    bad = FaultRun(replace(FAULTS[NOTHING], title="<b>"), failed=("<script>",))
    page = table.render_page([good, bad], FaultLoad(), "python -m experimento faults run platform-kill")
    assert page.count("<svg") == 1
    assert page.index("No se pudo inyectar o deshacer un fallo</span></h1>") < page.index("<svg") < page.index("<table")
    assert "<script>" not in page
    assert explain_assumption(good.result.summary["requirements"][0]) in page.partition('id="method"')[2]
    assert "<b>&lt;" not in page
    assert pick_worst_exit([good]) is Exit.MET


def test_the_first_screen_of_one_fault_has_the_hypothesis_the_procedure_the_chart_and_the_requirement() -> None:
    made = run_of([record(at, user) for at, user in every_quarter()])
    made.plan["hypothesis"] = "Nadie nota <la caída>"
    fault = FAULTS["platform-kill"]
    result = judged(made)[0]

    page = table.render_page([FaultRun(fault, made, result)], FaultLoad(), "")

    first_screen = page.partition("<h1")[2].partition("<h2")[0]
    requirement = result.summary["requirements"][0]["text"].replace(">", "&gt;")
    parts = ["Nadie nota &lt;la caída&gt;", "juzga solo los requisitos", "Carga", "<svg", "Por qué", requirement]
    positions = [first_screen.index(part) for part in parts]
    assert positions == sorted(positions)
    assert page.count("<svg") == 1


def test_faults_that_need_the_suite_are_not_offered_for_other_systems() -> None:
    of_any = {fault.name for fault in FAULTS.values() if fault.of_any}
    assert {"platform-kill", "broker-refuse", NOTHING} <= of_any
    assert not of_any & {"receptor-slow", "link-cut", "clock-back", "api-overload"}


def test_irreversible_faults_are_not_allowed_on_a_running_suite() -> None:
    here = {fault.name for fault in FAULTS.values() if fault.here}
    assert {"platform-kill", "broker-memory", "receptor-down"} <= here
    assert not here & {"logs-file-deleted", "logs-disk-full", "link-cut", "hosts-cut"}


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_every_fault_has_a_unique_title(fault: Fault) -> None:
    assert fault.title
    assert [other for other in FAULTS.values() if other.title == fault.title] == [fault]


def test_a_repeated_fault_gets_its_own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In a shared folder, a repetition that wrote no results would be judged on those of the first run."""
    folders: list[str] = []

    def note(plan: ExperimentPlan, _sandbox: object) -> FaultRun:
        folders.append(plan.folder.name)
        return FaultRun(plan.fault, failed=("nada",))

    monkeypatch.setenv("VAR_DIR", str(tmp_path))
    monkeypatch.setattr(faults_run, "run_fault", note)
    monkeypatch.setattr(faults_run, "_open_target", lambda *_args, **_how: nullcontext())
    words = ["run", "nothing", "api-kill", "nothing", "nothing", "--runs", str(tmp_path)]
    assert faults.command.main(words, standalone_mode=False) == Exit.UNAVAILABLE
    assert folders == ["nothing", "api-kill", "nothing-2", "nothing-3"]


def test_a_terminal_that_is_closed_interrupts_unless_nohup_was_asked_for() -> None:
    before = signal.getsignal(signal.SIGHUP)
    try:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        with interrupt_on_signals():
            signal.raise_signal(signal.SIGHUP)
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
        with pytest.raises(KeyboardInterrupt), interrupt_on_signals():
            signal.raise_signal(signal.SIGHUP)
    finally:
        signal.signal(signal.SIGHUP, before)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_that_a_library_turns_into_its_own_error_still_interrupts(number) -> None:
    adapter = TypeAdapter(Annotated[int, PlainSerializer(lambda _value: signal.raise_signal(number))])
    with pytest.raises(KeyboardInterrupt), interrupt_on_signals():
        adapter.dump_json(1)


def test_an_error_in_the_cleanup_after_an_interrupt_is_not_hidden() -> None:
    def fail_in_cleanup():
        try:
            signal.raise_signal(signal.SIGTERM)
        finally:
            raise OSError("the undo failed")

    with pytest.raises(OSError, match="undo"), interrupt_on_signals():
        fail_in_cleanup()


def test_a_sandbox_does_not_inherit_the_users_broker_or_store(tmp_path: Path) -> None:
    settings = Settings(
        broker_url="amqp://somebodys.invalid", store_url="redis://somebodys.invalid/0", store_replicas=1
    )
    assert not [value for value in Sandbox(tmp_path, settings).environment.values() if "somebodys.invalid" in value]


def test_a_signal_that_lands_in_a_finalizer_still_interrupts():
    class Finalized:
        def __del__(self):
            signal.raise_signal(signal.SIGTERM)

    with pytest.raises(KeyboardInterrupt), interrupt_on_signals():
        Finalized()
        wait_until(lambda: False, 5)


def test_a_services_file_adds_its_processes_and_their_faults_to_the_temporary_suite(tmp_path, monkeypatch):
    file = tmp_path / "services.toml"
    file.write_text("[services.standby]\ncommand = 'sleep 60'")
    runs = []
    monkeypatch.setattr(faults_run, "_run_faults", lambda chosen, *_, program, **__: runs.append((chosen, program)))
    words = ["run", "standby-pause", "--services", str(file)]
    CliRunner().invoke(faults.command, words, catch_exceptions=False)
    (((fault,), program),) = runs
    assert (fault.action, fault.arguments) == ("pause", {"process": "standby"})
    assert program == ("experimento", "up", "--services", str(file))
    for option in ("--here", "--stock"):
        assert "es para la suite temporal" in CliRunner().invoke(faults.command, [*words, option]).output


@pytest.mark.parametrize(
    ("verdict", "served_in_fault", "is_advised"),
    [("inconclusive", 9, True), ("inconclusive", 40, False), ("not_met", 9, False)],
)
def test_an_undecided_share_of_the_whole_load_warns_that_more_requests_dilute_the_fault(
    verdict, served_in_fault, is_advised
):
    item = {"subject": "service", "verdict": verdict, "target": 0.95, "reason": "269 de 300 servidas"}
    summary = {"requirements": [item], "masked": {"good": served_in_fault, "total": 40}}
    assert ("diluye el fallo" in explain_under_fault(item, summary)) == is_advised
