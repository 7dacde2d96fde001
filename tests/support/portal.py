"""A Flask application with a form login, CSRF tokens, a token API and uploads.

`python -m tests.support.portal PORT` serves it in front of `flawed_app`.
"""

import logging
import os
import secrets
import sys
import threading
import uuid
from contextlib import contextmanager

from flask import Flask, abort, make_response, redirect, request
from werkzeug.serving import make_server

PASSWORD = "p&ss w'\"%41ñ"  # noqa: S105 - needs escaping everywhere


class Portal:
    """`publish` returns the id of a new job. A session ends after `uses` requests, so no test waits for a clock."""

    def __init__(self, publish=lambda: str(uuid.uuid4()), uses=10**9):
        self.publish, self.uses, self.password = publish, uses, PASSWORD
        self.sessions = {}  # token → requests left
        self.csrf = {}  # cookie → token
        self.jobs = {}  # id → the request's form, files and body
        self.logins = 0
        self.url = ""
        self._lock = threading.Lock()
        self.app = app = Flask(__name__)
        app.add_url_rule("/login", view_func=self.login, methods=["GET", "POST"])
        app.add_url_rule("/", view_func=self.upload, methods=["GET", "POST"])
        app.add_url_rule("/api/login", view_func=self.api_login, methods=["POST"])
        app.add_url_rule("/api/jobs", view_func=self.api_jobs, methods=["POST"])
        app.add_url_rule("/api/jobs/<job>", view_func=self.api_job)
        app.add_url_rule("/open", view_func=self.accept, methods=["POST", "PUT"])
        app.add_url_rule("/echo", view_func=self.echo, methods=["POST"])

    def login(self):
        if request.method == "GET" or not self._has_csrf() or request.form["password"] != self.password:
            return self._form("visitor", request.cookies.get("visitor") or secrets.token_hex(12))
        response = redirect("/")
        response.set_cookie("sid", self._new_session(), httponly=True)
        response.delete_cookie("visitor")
        return response

    def upload(self):
        session = request.cookies.get("sid")
        if request.method == "GET":
            return self._form("sid", session) if self.sessions.get(session) else redirect("/login?next=/")
        if not self._use(session):
            return redirect("/login?next=/")
        return self.accept() if self._has_csrf() else ("The CSRF token is invalid.", 400)

    def api_login(self):
        if request.json["password"] != self.password:
            abort(401)
        return {"refresh_token": secrets.token_hex(12), "token_type": "bearer", "access_token": self._new_session()}

    def api_jobs(self):
        return self.accept() if self._use(self._bearer()) else abort(401)

    def api_job(self, job):
        if not self._use(self._bearer()):
            abort(401)
        return {"state": "done"} if job in self.jobs else abort(404)

    def echo(self):
        return {"detail": f"cannot serve {request.headers['Authorization']}"}, 500

    def accept(self):
        job = self.publish()
        self.jobs[job] = {
            "body": request.get_data(),
            "form": request.form.to_dict(flat=False),
            "files": [(name, f.filename, f.mimetype, f.read()) for name, f in request.files.items(multi=True)],
            "cookies": dict(request.cookies),
        }
        return {
            "json": ({"job": {"id": job}}, 202),
            "redirect": redirect(f"/jobs/{job}/status"),
            "home": redirect("/"),
            "login": redirect("/login"),
            "none": ({"id": len(self.jobs)}, 201),
        }[request.args.get("answer", "json")]

    def _form(self, name, cookie):
        token = self.csrf.setdefault(cookie, secrets.token_urlsafe(16) + "+/=")
        response = make_response(f'<!doctype html><form><input value="{token}" type=hidden name="csrf_token"></form>')
        response.set_cookie(name, cookie)
        return response

    def _has_csrf(self):
        cookie = request.cookies.get("visitor" if request.path == "/login" else "sid")
        request.get_data()  # keeps the raw body
        return request.form.get("csrf_token", "") == self.csrf.get(cookie)

    def _bearer(self):
        return request.headers.get("Authorization", "").removeprefix("Bearer ")

    def _new_session(self):
        with self._lock:
            self.logins += 1
            self.sessions[token := secrets.token_hex(16)] = self.uses
        return token

    def _use(self, token):
        with self._lock:
            if left := self.sessions.get(token, 0):
                self.sessions[token] -= 1
        return left > 0


@contextmanager
def serving(portal, tls=None):
    """Serve a portal from a thread; `tls` is a certificate and its key."""
    server = make_server("127.0.0.1", 0, portal.app, threaded=True, ssl_context=tls and tuple(map(str, tls)))
    portal.url = f"http{'s' if tls else ''}://127.0.0.1:{server.port}"
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield portal
    finally:
        server.shutdown()
        thread.join()


if __name__ == "__main__":
    from tests.support.flawed_app import part, work

    logging.getLogger("werkzeug").setLevel(logging.ERROR)

    def publish():
        """Publish a chain, and an independent task to each queue in `ALSO_TO`."""
        job = (part.si() | work.si()).delay().id
        for queue in os.environ.get("ALSO_TO", "").split():
            work.apply_async(queue=queue)
        return job

    Portal(publish).app.run("127.0.0.1", int(sys.argv[1]))
