"""A setting is written under a name that Celery ignores, or two beat processes run one schedule."""

from collections.abc import Iterator

from comun.i18n.language import N_
from experimento.causes.model import Advice, Cause, Deployment, Fact, Prediction
from experimento.journal.workers import find_double_schedules, select_current_beats

RESPELL_SETTING = Advice(
    "respell_setting",
    N_("Escriba el ajuste con el nombre que Celery lee, o bórrelo."),
    N_("El valor entra en vigor por primera vez: revíselo antes."),
)
IGNORED_SETTING = Cause(
    "ignored_setting",
    N_("ajuste que Celery ignora"),
    "userguide/configuration.html#new-lowercase-settings",
    [RESPELL_SETTING],
    settings={
        "ignored_setting": N_("`{written}` no tiene efecto. En esta aplicación, Celery lee `{name}`."),
        "ignored_option": N_("`{written}` no tiene efecto. `{option}` es una clave del diccionario `{name}`."),
    },
)
SINGLE_BEAT = Advice(
    "single_beat",
    N_("Deje un solo proceso beat. Un trabajador arrancado con `-B` también lo es."),
    N_("Mientras ese proceso no esté en marcha, no se publica ninguna tarea periódica."),
)
DOUBLE_SCHEDULE = Cause(
    "double_schedule",
    N_("dos procesos beat"),
    "userguide/periodic-tasks.html#introduction",
    [SINGLE_BEAT],
    settings={"two_beats": N_("Dos procesos beat publican las mismas tareas periódicas: {one} y {other}.")},
)


@IGNORED_SETTING.predicts
def _predict_ignored(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.workers:
        for written, setting in worker.configuration.ignored.items() if worker.configuration else ():
            if setting in worker.names:
                yield Prediction(Fact.of("ignored_setting", written=written, name=worker.names[setting]), worker)
            else:
                name = worker.names.get("broker_transport_options", "")
                yield Prediction(Fact.of("ignored_option", written=written, option=setting, name=name), worker)


@DOUBLE_SCHEDULE.predicts
def _predict_double_schedule(deployment: Deployment) -> Iterator[Prediction]:
    for task, (first, second) in find_double_schedules(select_current_beats(deployment.beats)).items():
        yield Prediction(Fact.of("two_beats", one=first.label, other=second.label), task=task)
