"""Enable the journal without changing the application: `CELERY_LOADER=celery_accounting.loader:Loader`."""

from typing import Any

from celery.loaders.app import AppLoader
from celery.loaders.default import Loader as DefaultLoader

from celery_accounting import install


def Loader(app: Any) -> Any:
    """Install the journal and return the loader that Celery would have used. Celery calls this as a class.

    Celery's implicit default application uses a different loader, which reads `celeryconfig.py`.
    """
    install()
    return (DefaultLoader if app.main == "default" and not app.set_as_current else AppLoader)(app=app)
