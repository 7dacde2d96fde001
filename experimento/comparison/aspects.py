"""The respects in which runs can differ, and their names."""

from enum import StrEnum

from comun.i18n.language import N_, _


class Aspect(StrEnum):
    """A respect in which runs can differ."""

    LOAD = "load"
    SETTINGS = "settings"
    CODE = "code"
    MACHINE = "machine"

    @property
    def text(self) -> str:
        """The translated name, as used by `compare --changed`."""
        return _(_NAMES[self])

    @property
    def differs(self) -> str:
        """The sentence that reports a difference in this aspect."""
        return _(_DIFFERS[self])


_NAMES = {
    Aspect.LOAD: N_("carga"),
    Aspect.SETTINGS: N_("ajustes"),
    Aspect.CODE: N_("código"),
    Aspect.MACHINE: N_("máquina"),
}
_DIFFERS = {
    Aspect.LOAD: N_("No llevaron la misma carga"),
    Aspect.SETTINGS: N_("No se hicieron con los mismos ajustes"),
    Aspect.CODE: N_("No se hicieron con el mismo código"),
    Aspect.MACHINE: N_("No se hicieron en la misma máquina"),
}
