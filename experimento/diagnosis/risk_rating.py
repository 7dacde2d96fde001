"""Give each risk of the settings its severity. A harm that demonstrates the risk may raise it."""

from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Deployment
from experimento.diagnosis.model import Risk
from experimento.proof.compare.usual import UsualRequest
from experimento.proof.judge.occasion import find_broker_occasion, find_task_occasion
from experimento.proof.model.severity import UNRATED, Damage, Occasion, Rating

_NEGLIGIBLE = 0.01  # share of a timeout
_RATINGS = {
    Diagnosis.PUBLISHED_BEFORE_COMMIT: Rating(Occasion.NO_FAULT, Damage.EARLY_PUBLICATION),
    Diagnosis.ETA_BEYOND_TIMEOUT: Rating(Occasion.NO_FAULT, Damage.REPEAT),
    Diagnosis.RUN_BEYOND_TIMEOUT: Rating(Occasion.NO_FAULT, Damage.REPEAT),
    Diagnosis.DOUBLE_SCHEDULE: Rating(Occasion.NO_FAULT, Damage.REPEAT),
    Diagnosis.NO_CONSUMER: Rating(Occasion.NO_FAULT, Damage.LOSS),
    Diagnosis.UNREGISTERED: Rating(Occasion.NO_FAULT, Damage.LOSS),
    Diagnosis.REFUSED_SERIALIZER: Rating(Occasion.NO_FAULT, Damage.LOSS),
    Diagnosis.TIME_LIMIT: Rating(Occasion.TIME_LIMIT, Damage.LOSS),
    Diagnosis.HELD: Rating(Occasion.UNKNOWN, Damage.DELAY),
    Diagnosis.BACKLOG: Rating(Occasion.NO_FAULT, Damage.DELAY),
}


def rate_risk(risk: Risk, deployment: Deployment, usual: UsualRequest | None = None) -> Rating:
    """Return a risk's rating. One that needs a crash is low only if a proof has timed all that it exposes."""
    if usual and risk.diagnosis is Diagnosis.BROKER_RESTART:
        return Rating(find_broker_occasion(usual), Damage.LOSS)
    if usual and risk.diagnosis in (Diagnosis.EARLY_ACK, Diagnosis.KILLED_CHILD):
        occasions = [find_task_occasion(task, usual) for task in risk.tasks]
        if deployment.expected.longest or not occasions:  # a task may take longer than with the test's data
            occasions.append(Occasion.UNTIMED_CRASH)
        return Rating(min(occasions, key=list(Occasion).index), Damage.LOSS)
    if usual and risk.fact.code == "long_wait" and _rests_on_time_limits(risk, deployment):
        return Rating(Occasion.SLOW_RUNS, Damage.REPEAT)
    if risk.fact.code == "never_restored":
        return UNRATED
    return _RATINGS.get(risk.diagnosis, UNRATED)


def _rests_on_time_limits(risk: Risk, deployment: Deployment) -> bool:
    """Return whether neither the file nor any measured run comes near the wait that the time limits would allow."""
    runs = [timing.run or 0.0 for timing in deployment.timings.values()]
    return max([deployment.expected.longest or 0.0, *runs]) < _NEGLIGIBLE * float(risk.fact.values["timeout"])
