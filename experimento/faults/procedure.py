"""One experiment, in the order of its events."""

from math import inf

from experimento.faults.active_fault import ActiveFault
from experimento.faults.detect.detection import run_detection
from experimento.faults.detect.own_faults import watch_own_faults
from experimento.faults.load import Load, run_load
from experimento.faults.plan import ExperimentOutcome, ExperimentPlan, FaultPeriod
from experimento.faults.target import Target
from experimento.processes.waiting import wait_until


def run_experiment(target: Target, plan: ExperimentPlan) -> ExperimentOutcome:
    """Check the system, load it, inject the fault, undo it, and check the system again. Raises SuiteError.

    The caller holds the system's lock, and judges the run afterwards. After an error, the load is killed and the fault
    is undone.
    """
    repeat = plan.repeat
    target.require_steady_state()
    with ActiveFault(target, plan.fault, is_repeated=bool(repeat)) as fault, run_load(target, plan) as load:
        if plan.fault.is_own:  # nothing is injected, and the first requests already cause faults
            period = watch_own_faults(target, plan.fault, repeat, load, plan.load.seconds)
        elif repeat:
            load.warm_up(plan.load.before)
            period = run_detection(fault, repeat, load, plan.load.seconds)
        else:
            load.warm_up(plan.load.before)
            period = hold_fault(fault, load, plan.load.least_requests)
    return ExperimentOutcome(period, target.is_steady())


def hold_fault(fault: ActiveFault, load: Load, least_requests: int) -> FaultPeriod:
    """Inject a fault, hold it and undo it, as often as `masked` needs. `least_requests` is that of `FaultLoad`."""
    while True:
        fault.inject(load)
        fault.hold()
        period = fault.undo()
        if not fault.wait_to_repeat():
            break
    if least_requests:
        watched_until = period.undone + fault.definition.watch_time * 1e6
        wait_until(
            lambda: not load.is_running or (fault.now() > watched_until and len(load.requests) >= least_requests), inf
        )
        load.stop()
    return period
