"""A setting is written under a name that Celery ignores, or two beat processes run one schedule."""

from comun.i18n.language import N_
from experimento.causes.model import Advice, Cause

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
