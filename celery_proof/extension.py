"""What this package adds to `python -m experimento`. Every command imports this module, so it only has names."""

from comun.i18n.language import N_

COMMANDS = {  # name: (module, help)
    "diagnose": ("celery_proof.cli.diagnose", N_("Dice qué puede fallar con sus ajustes; --prove lo demuestra.")),
    "accept": ("celery_proof.cli.accept", N_("Acepta hallazgos de ese diagnóstico, para que solo falle lo nuevo.")),
}
HOOKS = {  # a command of the suite: the function that it calls
    "init": "celery_proof.cli.next_steps:suggest_after_init",
    "check": "celery_proof.cli.next_steps:suggest_after_check",
    "report": "celery_proof.cli.report:report_diagnosis",
}
