"""The suite's faults by name, with Spanish titles."""

from comun.i18n.language import use_language
from experimento.faults.catalogue import build_suite_faults

with use_language("es"):
    FAULTS = build_suite_faults(())
