"""A sign-up whose user names and addresses are unique in SQLite. `?duplicate=` chooses the answer to a duplicate."""

import sqlite3
import sys

from flask import Flask, redirect, request

FORM_ERROR = '<html><head><title>Forum</title></head><form><p class="error">That name is already taken.</p></form>'


def create_app(publish, received):
    """`publish` takes a task's name and returns its id. `received` gets each request, as Werkzeug parsed it."""
    app = Flask(__name__)
    database = sqlite3.connect(":memory:", check_same_thread=False, isolation_level=None)
    database.execute("CREATE TABLE used (kind, value COLLATE NOCASE, UNIQUE (kind, value))")

    def claim(values):
        try:
            database.executemany("INSERT INTO used VALUES (?, ?)", values)
        except sqlite3.IntegrityError:
            return False
        return True

    @app.post("/signup")
    def sign_up():
        form = request.form
        if "signed_in" in request.cookies:
            return redirect("/")
        if form.get("coupon", "SAVE20") != "SAVE20":
            return {"error": "No such coupon"}, 422
        if claim([(name, form[name]) for name in ("username", "email")]):
            task_id = publish("welcome")
            if "text" in request.args:
                return f"Hello {form['username']}, job {task_id}"
        elif request.args.get("duplicate") == "other_task":
            publish("remind")
        elif request.args.get("duplicate") == "form":
            return FORM_ERROR
        elif request.args.get("duplicate") != "silent":
            return {"error": "That user already exists"}, 409
        response = redirect(f"/{form['username']}/welcome")
        response.set_cookie("signed_in", "1")
        return response

    @app.post("/limited")
    def limit():
        return "<html><head><style>p {}</style></head><h1>Slow down</h1>", 429, {"Retry-After": "30"}

    @app.post("/once/<refusal>")
    def accept_once(refusal):
        if claim([("once", request.full_path)]):
            return {"id": publish("welcome")}
        return {
            "page": "<title>Too Many Requests - Forum</title>",
            "error": ("Database error for ana", 500),
            "login": redirect("/login"),
        }[refusal]

    @app.post("/api/items/<segment>")
    def record(segment):
        values = {"segment": segment, "header": request.headers.get("X-Item", "")}
        values |= request.args.to_dict() | request.form.to_dict() | flatten(request.get_json(silent=True) or {})
        received.append(values)
        unique = [(values["seed"] + name, values[name]) for name in values["unique"].split("|")]
        return ({}, 201) if claim(unique) else ({}, 409)

    return app


def flatten(document):
    values = {}
    for key, inner in document.items() if isinstance(document, dict) else enumerate(document):
        values |= flatten(inner) if isinstance(inner, dict | list) else {key: inner}
    return values


if __name__ == "__main__":
    from tests.support.flawed_app import app as celery
    from tests.support.flawed_app import work

    tasks = {"welcome": work, "remind": celery.signature("celery.accumulate")}
    create_app(lambda name: tasks[name].delay().id, []).run("127.0.0.1", int(sys.argv[1]), threaded=False)
