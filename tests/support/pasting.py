"""Write small applications, and paste a diagnosis's text into them as its instruction says."""

FLASK_FACTORY = """
from celery import Celery, Task, shared_task
from flask import Flask


def celery_init_app(app):
    class FlaskTask(Task):
        def __call__(self, *args, **kwargs):
            with app.app_context():
                return self.run(*args, **kwargs)

    celery_app = Celery(app.name, task_cls=FlaskTask)
    celery_app.config_from_object(app.config["CELERY"])
    celery_app.set_default()
    app.extensions["celery"] = celery_app
    return celery_app


@shared_task(name="work")
def work():
    pass


def create_app():
    app = Flask(__name__)
    app.config.from_mapping(CELERY=dict({config}))
    celery_init_app(app)
    app.add_url_rule("/", "order", lambda: work.delay().id)
    return app
"""
MAKE_CELERY = 'from shop import create_app\nflask_app = create_app()\ncelery_app = flask_app.extensions["celery"]\n'


def write_files(folder, files):
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in files.items():
        (folder / name).write_text(text)


def paste(folder, snippet):
    """Put a block into a module of the folder: after the line that it names, or else at the end."""
    values = snippet.place.values
    path = folder / f"{values['module']}.py"
    lines = [] if snippet.place.code == "in_own_module" and not path.exists() else path.read_text().splitlines()
    end = int(values.get("line", len(lines)))
    path.write_text("\n".join([*lines[:end], *snippet.lines, *lines[end:], ""]))
