"""One experiment, in the order of its events."""

import time

from experimento.faults.active_fault import ActiveFault
from experimento.faults.detect.detection import run_detection
from experimento.faults.detect.own_faults import watch_own_faults
from experimento.faults.load import run_load
from experimento.faults.plan import ExperimentOutcome, ExperimentPlan
from experimento.faults.target import Target


def run_experiment(target: Target, plan: ExperimentPlan) -> ExperimentOutcome:
    """Check the system, load it, inject the fault, undo it, and check the system again. Raises SuiteError.

    The caller holds the system's lock, and judges the run afterwards. After an error, the load is killed and the fault
    is undone.
    """
    repeat = plan.repeat
    target.require_steady_state()
    with ActiveFault(target, plan.fault, is_repeated=bool(repeat)) as fault, run_load(target, plan) as load:
        if repeat and plan.fault.is_own:  # nothing is injected, and the first requests already cause faults
            period = watch_own_faults(target, plan.fault, repeat, load, plan.load.seconds)
        elif repeat:
            load.warm_up(plan.load.before)
            period = run_detection(fault, repeat, load, plan.load.seconds)
        else:
            load.warm_up(plan.load.before)
            fault.inject(load)
            time.sleep(plan.fault.lasts)
            period = fault.undo(load)
    return ExperimentOutcome(period, target.is_steady())
