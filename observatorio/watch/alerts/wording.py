"""The title and body of an alert for people, in the language of the environment. An alert's `text` is Spanish."""

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from comun.causes import WARNINGS, Cause, Code, Share
from comun.config.durations import spoken
from comun.config.settings import get_user_environment
from comun.config.targets import DEFAULT
from comun.i18n.language import N_, _, choose, use_language
from comun.messages import Status

STOPPAGES = {  # the causes of an alert about the monitoring itself, by code
    "broker": N_("el broker no está disponible"),
    "worker": N_("ningún trabajador del monitor evalúa las respuestas"),
    "given_up": N_("un proceso falla una y otra vez"),
    "no_answers": N_("las consultas no vuelven"),
    "suite": N_("la suite terminó sin detenerse en orden"),
    "start": N_("la suite no pudo arrancar"),
    "some_targets": N_("algunos destinos no se pueden consultar"),
    "targets_file": N_("el archivo de destinos tiene un error"),
    "channel": N_("un canal de alertas no entrega"),
}
FAILING_CHANNEL = "channel"
FAILED_START = "start"
INVALID_FILE = "targets_file"
PARTIAL = "some_targets"
_TITLES = {  # of the alert and of its recovery, for the causes that do not stop all monitoring
    FAILING_CHANNEL: (N_("Falla un canal de alertas"), N_("El canal de alertas ya no falla")),
    INVALID_FILE: (N_("Archivo de destinos inválido"), N_("Archivo de destinos corregido")),
    PARTIAL: (N_("Vigilancia incompleta"), N_("Vigilancia reanudada")),
}


def describe_alert(alert: Mapping[str, Any]) -> tuple[str, str]:
    """Return an alert's title and body."""
    with use_language(choose([], get_user_environment())):  # a worker selects no language of its own
        return build_title(alert), _build_body(alert)


def build_message(alert: Mapping[str, Any]) -> str:
    """Return an alert's title and body as one text."""
    return "\n".join(describe_alert(alert))


def describe_stoppage(code: str, detail: str) -> str:
    """Return one of STOPPAGES in the current language."""
    if code == INVALID_FILE and detail:
        return detail  # it names the file, the line and the error
    return f"{_(STOPPAGES[code])} ({detail})" if detail else _(STOPPAGES[code])


def format_local_time(seconds: float) -> str:
    """Return a time such as `2026-11-23 10:51:13+00:00`."""
    return datetime.fromtimestamp(int(seconds)).astimezone().isoformat(" ")


def build_title(alert: Mapping[str, Any]) -> str:
    """Return an alert's title in the current language."""
    if alert["kind"] == "test":
        return _("Alerta de prueba")
    name = alert.get("target", DEFAULT)
    if name is None:
        opening, closing = _TITLES.get(alert["cause"]["code"], (N_("Vigilancia detenida"), N_("Vigilancia reanudada")))
        removal = N_("El canal de alertas que fallaba ya no está configurado")
        title = {"available": closing, "removed": removal}.get(alert["status"], opening)
        return _(title)
    return _build_target_title(alert, _("Receptor call center") if name == DEFAULT else name)


def _build_target_title(alert: Mapping[str, Any], name: str) -> str:
    if alert["status"] == "available":
        return _("Recuperado: {name}", name=name)
    if alert["kind"] == "removed":
        return _("Ya no se vigila: {name}", name=name)
    if alert.get("recovered"):
        return _("Recuperado, con un aviso: {name}", name=name)
    if is_escalated_outage(alert):
        return _("Caído, y ya no es solo un aviso: {name}", name=name)
    return _("Sigue caído: {name}", name=name) if alert["kind"] == "reminder" else _("Caído: {name}", name=name)


def is_escalated_outage(alert: Mapping[str, Any]) -> bool:
    """Return whether a reminder reports a real failure of a target that had been down only for a warning."""
    if alert["kind"] != "reminder" or not alert.get("escalated") or alert.get("recovered"):
        return False
    return not alert["cause"] or alert["cause"]["code"] not in WARNINGS


def _build_body(alert: Mapping[str, Any]) -> str:
    if alert["kind"] == "test":
        return str(alert["text"])
    is_up = alert["status"] == "available"
    times = {_("Primer fallo"): alert.get("first_failure") or (None if is_up else alert["since"])}
    times |= {_("Recuperado"): alert["since"]} if is_up else {_("Detectado"): alert.get("detected")}
    times |= {_("Fallo real"): alert.get("escalated")}
    duration = alert.get("duration")
    if recovered := alert.get("recovered"):
        times |= {_("Detectado"): None, _("Recuperado"): recovered}
        duration = max(0.0, recovered - alert.get("escalated", alert["since"]))
    rows = {
        _("Dirección"): alert.get("address"),
        _("Causa"): _describe_cause(alert),
        **{label: seconds and format_local_time(seconds) for label, seconds in times.items()},
        _("Duración"): None if duration is None else spoken(duration),
    }
    lines = [f"{label}: {text}" for label, text in rows.items() if text]
    if _is_about_invalid_file(alert) and not is_up:
        lines.append(_("La vigilancia sigue con la última versión válida. Corrija el archivo."))
    return "\n".join(lines)


def _is_about_invalid_file(alert: Mapping[str, Any]) -> bool:
    return alert.get("target", DEFAULT) is None and alert["cause"]["code"] == INVALID_FILE


def _describe_cause(alert: Mapping[str, Any]) -> str:
    if cause := alert.get("cause"):
        if alert.get("target", DEFAULT) is None:
            return describe_stoppage(cause["code"], cause["detail"])
        if cause["code"] in list(Code):
            share = Share(cause["failed_checks"], cause["recent_checks"]) if "failed_checks" in cause else None
            return Cause(Code(cause["code"]), cause["detail"], share).describe()
    return _(Status.UNANSWERED.text) if alert["status"] == "unanswered" else ""
