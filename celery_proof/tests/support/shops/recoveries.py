"""Write a task whose handler has a fallback, only reports the error, or fails itself."""

from contextlib import nullcontext

from celery_proof.tests.support.shops.error_plan import ErrorPlan, Recovery
from celery_proof.tests.support.shops.patterns import PatternSource

ALERT = "alert"  # the label of a call that reports a failure
FELL_BACK, HANDLING, HANDLED = "fell_back", "handling", "handled"  # events in the application's log

_SEND_ALERT = f'requests.post(f"{{API}}/alerts/{{ref}}/{ALERT}/0", json={{"text": "The order failed"}}, timeout=30)'


class RecoverySource(PatternSource):
    """An application whose task has its design's recovery, if the design has one."""

    def __init__(self, plan: ErrorPlan) -> None:
        self.handler_places: set[str] = set()  # the lines of a handler that may fail
        super().__init__(plan)

    def _write_task(self, name: str, successor: str) -> None:
        design = self.plan.design
        if not (design and design.recovery):
            super()._write_task(name, successor)
            return
        with self._define_task(name, self._format_options()):
            if design.recovery is Recovery.BROKEN_ATOMIC:
                self._write_broken_atomic()
            elif design.recovery.is_faulty:
                with self._indent("try:"), self._track_status():
                    self._write_steps(design.call)
                self._write_faulty_handler()
            else:
                with self._indent("try:"):
                    self._write_steps(design.call)
                with self._indent("except Exception as error:"):
                    self._write_reaction()
                self._write_steps(*design.writes)

    def _write_reaction(self) -> None:
        """A fallback leaves the same mark in its sink as the failed call, so the two together are a repeat."""
        design = self.plan.design
        call = design.call
        match design.recovery:
            case Recovery.SECOND_PROVIDER:
                self._emit(self._spell(call.name, call.label, call.variant).replace("/charges/", "/payments/"))
                self._log_event(FELL_BACK)
            case Recovery.PLAIN_MAIL:
                self._emit(self._spell("mail", call.label, call.variant))
                self._log_event(FELL_BACK)
            case Recovery.ALERT:
                self._emit(_SEND_ALERT)
            case Recovery.LOG:
                self._emit('logging.warning("Going on after %r", error)')

    def _write_broken_atomic(self) -> None:
        """An error that leaves a block without a savepoint, as one in `Model.save` does, breaks the outer block."""
        with self._track_status(), self._indent("with transaction.atomic():"):
            with self._indent("try:"), self._indent("with transaction.atomic(savepoint=False):"):
                self._write_steps(self.plan.design.call)
            self._write_faulty_handler()

    def _write_faulty_handler(self) -> None:
        """A handler that does not raise again also hides its own failure."""
        design = self.plan.design
        first_line = len(self._lines)
        with self._indent("except Exception as error:"):
            self._log_event(HANDLING)
            with nullcontext() if design.reraises else self._indent("try:"):
                if design.recovery is Recovery.OWN_BUG:
                    self._reset_connection()
                    self._emit('logging.warning("Giving up: %s", error.explanation)')
                self._write_status("failed")
                self._log_event(HANDLED)
            self._emit("raise" if design.reraises else 'except Exception:\n    logging.exception("Not marked")\nreturn')
        self.handler_places = self._list_places(first_line)

    def _log_event(self, event: str) -> None:
        self._emit(f'log.info("%s {event} %s %s", ref, self.name, self.request.id)')
