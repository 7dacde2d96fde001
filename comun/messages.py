"""The map of the system: its queues, its tasks, and the texts that they write.

Each `GET /status` starts one *check*: the question "is the call center available?". Each stop on its way is a *hop*,
and the log manager writes a line for each of the five:

    1 monitor ──▶ 2 platform ──▶ 3 call center ──▶ 4 platform ──▶ 5 monitor

You can change the constants, the texts and the tasks' names. The rows and the queues are fixed, and the suite refuses
to start with others. Each class below is a table: an Enum whose members are its rows. `N_("…")` is just its text; the
mark says that the panel also shows that text in English.
"""

from enum import Enum

from comun.i18n.language import N_
from comun.message_tables import HopTable, RoleTable, StatusTable

AVAILABILITY = 0.9  # the call center answers "available" 90 % of the time, unless RECEPTOR_AVAILABILITY is set
DEADLINE = 30.0  # seconds within which a check must end, unless CHECK_DEADLINE is set
MAX_BATCH = 5_000  # checks in one message


class Status(StatusTable):
    """What became of a check: a number, and its text. The first two are the lines of `call_center_status.txt`."""

    UNAVAILABLE = 0, N_("No disponible :(")
    AVAILABLE = 1, N_("Disponible :)")
    UNANSWERED = 2, N_("Sin respuesta")  # it was sent several times, and no answer came
    IN_FLIGHT = 3, N_("En curso")  # it is still on its way


class Hop(HopTable):
    """What happens to a check, in order: a number, and the component and message of its line in `logs.txt`."""

    REQUESTED = 1, N_("Monitor"), "Solicitud de consulta de estado encolada exitosamente."
    RELAYED = (
        2,
        N_("Plataforma de mensajes"),
        "Mensaje recibido desde el monitor, reenviando solicitud al receptor de call center.",
    )
    ANSWERED = (
        3,
        N_("Receptor call center"),
        "Mensaje recibido desde la plataforma de mensajes, enviando respuesta a la plataforma de mensajes.",
    )
    RETURNED = (
        4,
        "Plataforma de mensajes",
        "Mensaje recibido desde el receptor de call center, enviando respuesta al monitor.",
    )
    RECEIVED = 5, "Monitor", N_("Respuesta recibida desde la plataforma de mensajes, Status - {status}")
    # This is no sixth stop. A check that is never answered gets this line in place of the last ones.
    ABANDONED = 6, "Monitor", "Consulta sin respuesta del receptor de call center, se abandona."


class Role(RoleTable):
    """The five processes: a name, the module that starts it, and a title. A worker's name is also its queue."""

    API = ("api", "monitor.app", N_("La API del monitor"))  # Flask; the other four are Celery workers
    PLATFORM = ("platform", "plataforma_de_mensajes.app", N_("La plataforma de mensajes"))
    CALLCENTER = ("callcenter", "receptor_de_callcenter.app", N_("El receptor de call center"))
    MONITOR = ("monitor", "monitor.worker", N_("El trabajador del monitor"))
    LOGS = ("logs", "log_manager.app", N_("El log manager"))


class Route(Enum):
    """The five Celery tasks: a name, the role on whose queue it arrives, the hop that it makes, and the next row."""

    PLATFORM_REQUEST = ("platform_request", Role.PLATFORM, Hop.RELAYED, "CALLCENTER_REQUEST")
    CALLCENTER_REQUEST = ("callcenter_request", Role.CALLCENTER, Hop.ANSWERED, "PLATFORM_CALLBACK")
    PLATFORM_CALLBACK = ("platform_callback", Role.PLATFORM, Hop.RETURNED, "MONITOR_CALLBACK")
    MONITOR_CALLBACK = ("monitor_callback", Role.MONITOR, Hop.RECEIVED, None)  # the check ends here
    WRITE_LOG = ("write_log", Role.LOGS, None, None)  # writes down the hops of the others

    def __init__(self, task: str, role: Role, hop: Hop | None, then: str | None) -> None:
        self.task = task
        self.role = role
        self.queue = role.id
        self.hop = hop
        self._then = then

    @property
    def then(self) -> Route | None:
        """The next row, or None at the end."""
        return Route[self._then] if self._then else None


# The same tables as lists, for the tools.
QUEUES = tuple(role.id for role in Role if role is not Role.API)
LEGS = tuple(route.hop for route in Route if route.hop is not None)  # the hops that a task makes
PATH_HOPS = (Hop.REQUESTED, *LEGS)
