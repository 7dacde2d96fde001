"""Write a task that is built around one call, with its pattern, its retries and its time limits."""

import re
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from string import Template

from celery_proof.tests.support.shops.error_plan import CALL_TIMEOUT, READS, RETRY_DELAY, Pattern, Retried
from celery_proof.tests.support.shops.handlers import FAILURE, Handler, HandlingSource
from celery_proof.tests.support.shops.source import Site

STARTED, FINISHED = "started", "finished"  # the labels of a status, and of a message of progress
MARK, LEASE = "sent", "lease"  # the labels of a done mark and of a lease that is held

_OBJECT = 'Bucket="invoices", Key=f"{ref}/$label/0"'
_PDF = 'b"%PDF-1.7\\n" + os.urandom(64)'


def _list_clients(call: str) -> list[str]:
    return [f"{client}.{call}.raise_for_status()" for client in ("requests", "httpx")]


_CALLS = {
    "get": [
        *_list_clients('get(f"{API}/rates/{ref}", timeout=30)'),
        'urlopen(f"{API}/rates/{ref}", timeout=30).close()',
    ],
    "aws_read": ['vault.get_secret_value(SecretId="bank")'],
    "upload": [
        f'requests.put(f"{{API}}/invoices/{{ref}}/$label/0", data={_PDF}, timeout=30).raise_for_status()',
        f"s3.put_object({_OBJECT}, Body={_PDF})",
    ],
    "multipart": [
        f"upload = dict({_OBJECT})\n"
        'upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]\n'
        f'tag = s3.upload_part(**upload, PartNumber=1, Body={_PDF})["ETag"]\n'
        's3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": tag}]})'
    ],
    "put_balance": [
        'url = f"{API}/balances/{ref}/$label/0"\n'
        'balance = httpx.get(url, timeout=30).raise_for_status().json()["balance"]\n' + put
        for put in _list_clients('put(url, json={"balance": balance + 1}, timeout=30)')
    ],
    "patch": _list_clients('patch(f"{API}/jobs/{ref}/$label/0", json={"status": "paid"}, timeout=30)'),
    "html_mail": [
        'mail = compose_mail(f"{ref} $label 0")\n'
        'mail.add_alternative("<h1>Your order is on its way</h1>", subtype="html")\n'
        'with smtplib.SMTP("127.0.0.1", SMTP_PORT, "shop") as smtp:\n    smtp.send_message(mail)'
    ],
    "stripe": [
        f'bank.v1.charges.create({{"amount": 500, "description": f"{{ref}} $label 0"}}{options})'
        for options in ("", ', {"idempotency_key": ref}')
    ],
}
_AWS_CLIENT = """
import boto3
from botocore.config import Config

{name} = boto3.client(
    "{service}", "eu-west-1", endpoint_url=API, aws_access_key_id="shop", aws_secret_access_key="made-up",
    config=Config(read_timeout={timeout}, retries=dict(total_max_attempts=1), defaults_mode="legacy"),
)
"""
_STRIPE_CLIENT = """
import stripe

bank = stripe.StripeClient("made-up", base_addresses={"api": API}, max_network_retries=1)
"""
_PROGRESS_HELPER = """

def report_progress(ref, state):
    store.publish("progress", json.dumps({"ref": ref, "state": state}))
"""
_EXECUTE = {  # a statement, and the form of its parameters
    "django": ('cursor = connection.cursor()\ncursor.execute("{}", {})', r"%(\1)s"),
    "sqlalchemy": ('cursor = db.execute(text("{}"), {})', r":\1"),
    "sqlite3": ('cursor = db.execute("{}", {})', r":\1"),
}
_LOG_SKIP = 'log.info("%s skipped %s %s", ref, self.name, self.request.retries)'


class PatternSource(HandlingSource):
    """An application whose task follows the plan's design, if the plan has one."""

    def render(self, **addresses: object) -> dict[str, str]:
        files = super().render(**addresses)
        if not self.plan.design:
            return files
        timeout = CALL_TIMEOUT if self.plan.design.has_timeout else None
        helpers = {  # by a word of the code that needs it
            "s3.": _AWS_CLIENT.format(name="s3", service="s3", timeout=timeout),
            "vault.": _AWS_CLIENT.format(name="vault", service="secretsmanager", timeout=timeout),
            "bank.": _STRIPE_CLIENT,
            "report_progress(": _PROGRESS_HELPER,
        }
        files["shop/base.py"] += "".join(code for word, code in helpers.items() if word in files["shop/tasks.py"])
        if self.plan.library == "django":
            files["shop/settings.py"] += f"EMAIL_TIMEOUT = {timeout}\n"
        return files

    def list_extra_columns(self) -> list[str]:
        if not self.plan.design:
            return []
        return ["status text", f"details {'jsonb' if self.plan.is_postgres else 'json'}", "leased_until timestamp"]

    def _write_task(self, name: str, successor: str) -> None:
        design = self.plan.design
        if not design:
            super()._write_task(name, successor)
            return
        around_call = {
            Pattern.DONE_MARK: self._skip_if_marked,
            Pattern.CACHE_AS_GUARD: self._skip_if_marked,
            Pattern.CACHE: self._cache_price,
        }.get(design.pattern, nullcontext)
        with self._define_task(name, self._format_options()), self._catch_narrow_errors(), self._surround_work():
            with around_call():
                self._write_steps(design.call)
            self._write_steps(*design.writes)
        if design.call.name in READS:
            del self.expected[design.call.label, 0]
        if design.pattern is Pattern.FAILED_BY_TASK:
            with self._indent('\n\n@app.task(name="shop.give_up")\ndef give_up(ref):'), self._connect():
                self._write_status("failed")

    def _format_options(self) -> str:
        design = self.plan.design
        is_automatic = design.retried not in (Retried.NOTHING, Retried.STATUS_503)
        options = {
            "autoretry_for": is_automatic and f"({design.retried.value},)",
            "max_retries": 2,
            "default_retry_delay": RETRY_DELAY,
            "soft_time_limit": design.limits.soft,
            "time_limit": design.limits.hard,
        }
        return "".join(f", {name}={value}" for name, value in options.items() if value)

    @contextmanager
    def _catch_narrow_errors(self) -> Iterator[None]:
        design = self.plan.design
        retries_503 = design.retried is Retried.STATUS_503
        with self._indent("try:") if retries_503 or design.catches_soft_limit else nullcontext():
            yield
        if retries_503:
            with self._indent("except requests.HTTPError as error:"):
                self._emit("if error.response.status_code == 503:\n    raise self.retry(exc=error)\nraise")
        if design.catches_soft_limit:
            handler = self._chance.choice([Handler.SWALLOW, Handler.RECORD, Handler.RECORD_AND_RAISE, Handler.RETRY])
            with self._indent("except SoftTimeLimitExceeded as error:"):
                if handler is Handler.RETRY:
                    self._emit("raise self.retry(exc=error)")
                else:
                    self._write_handler(handler)

    @contextmanager
    def _surround_work(self) -> Iterator[None]:
        pattern = self.plan.design.pattern
        if pattern.has_status or pattern is Pattern.PROGRESS:
            with nullcontext() if pattern is Pattern.STATUS else self._record_failure(), self._track_status():
                yield
            return
        others = {
            Pattern.FAILED_IN_REDIS: self._record_failure,
            Pattern.LOCK: self._hold_expiring_lock,
            Pattern.LEASE: self._hold_lease,
        }
        with others.get(pattern, nullcontext)():
            yield

    @contextmanager
    def _track_status(self) -> Iterator[None]:
        kind = "sql" if self.plan.design.pattern.has_status else "redis"
        self.expected.update([(STARTED, 0), (FINISHED, 0)])
        self._write_status(STARTED)
        self.sites.append(Site(STARTED, kind))
        yield
        self._write_status(FINISHED)
        self.sites.append(Site(FINISHED, kind))

    def _write_status(self, status: str) -> None:
        pattern = self.plan.design.pattern
        if pattern is Pattern.PROGRESS:
            self._emit(f'report_progress(ref, "{status}")')
        elif pattern is Pattern.FAILED_IN_JSON:
            self._update_order("details = :details", details=f'json.dumps({{"to": ref, "state": "{status}"}})')
        else:
            self._update_order("status = :status", status=f'"{status}"')

    @contextmanager
    def _record_failure(self) -> Iterator[None]:
        design = self.plan.design
        with self._indent("try:"):
            yield
        with self._indent("except Exception:"):
            self._reset_connection()
            if design.pattern is Pattern.FAILED_IN_REDIS:
                self._emit(self._spell(self._chance.choice(["redis_set", "redis_add"]), FAILURE))
            elif design.pattern is Pattern.FAILED_BY_TASK:
                self._emit("give_up.delay(ref)")
            else:
                self._write_status("failed")
            self._emit("raise" * design.reraises)

    @contextmanager
    def _skip_if_marked(self) -> Iterator[None]:
        design = self.plan.design
        key = f'f"{MARK}:{{ref}}:0"'
        with self._indent(f"if store.{self._chance.choice(['exists', 'get'])}({key}):\n    {_LOG_SKIP}\nelse:"):
            yield
            if design.pattern is Pattern.DONE_MARK:
                self._emit(f"store.set({key}, 1, ex={design.life})")
            else:
                self._write_best_effort(key, 1)

    @contextmanager
    def _cache_price(self) -> Iterator[None]:
        key = 'f"price:{ref}:0"'
        is_read = self._chance.random() < 0.5
        with self._indent(f"if store.get({key}) is None:") if is_read else nullcontext():
            self._write_best_effort(key, 500)
        yield

    def _write_best_effort(self, key: str, value: int) -> None:
        life = self.plan.design.life
        self._emit(f"try:\n    store.setex({key}, {life}, {value})\nexcept redis.RedisError:\n    pass")

    @contextmanager
    def _hold_expiring_lock(self) -> Iterator[None]:
        key = 'f"fulfil_lock:{ref}:0"'
        life = self.plan.design.life
        forms = [
            (f"is_mine = store.set({key}, 1, nx=True, ex={life})", f"store.delete({key})"),
            (f"lock = store.lock({key}, timeout={life})\nis_mine = lock.acquire(blocking=False)", "lock.release()"),
        ]
        acquire, release = self._chance.choice(forms)
        self._emit(f"{acquire}\nif not is_mine:\n    {_LOG_SKIP}\n    return")
        yield
        self._emit(release)

    @contextmanager
    def _hold_lease(self) -> Iterator[None]:
        until = f"datetime.now() + timedelta(seconds={self.plan.design.life})"
        is_free = " AND (leased_until IS NULL OR leased_until < :now)"
        self._update_order("leased_until = :until", is_free, until=until, now="datetime.now()")
        self._emit(f"if not cursor.rowcount:\n    {_LOG_SKIP}\n    return")
        yield
        self._update_order("leased_until = NULL")

    def _update_order(self, assignment: str, condition: str = "", **expressions: str) -> None:
        form, parameter = _EXECUTE[self.plan.library]
        statement = f"UPDATE orders SET {assignment} WHERE ref = :ref{condition}"  # noqa: S608
        arguments = "".join(f", {name}={expression}" for name, expression in expressions.items())
        self._write_committed(form.format(re.sub(r":(\w+)", parameter, statement), f"dict(ref=ref{arguments})"))

    def _handle_step(self, kind: str):
        if self.plan.design and self._path == "shop/tasks.py":
            return nullcontext()
        return super()._handle_step(kind)

    def _vary_call(self, code: str) -> str:
        design = self.plan.design
        if not design:
            return super()._vary_call(code)
        timeout = f", timeout={CALL_TIMEOUT}"
        if design.has_timeout:
            return re.sub(r'SMTP_PORT, "shop"|check=True', rf"\g<0>{timeout}", code)
        return code.replace(timeout, ", timeout=None" if "httpx." in code else "")  # httpx has a default

    def _spell(self, name: str, label: str = "", variant: int = 0) -> str:
        if forms := _CALLS.get(name):
            return self._vary_call(Template(forms[variant % len(forms)]).substitute(label=label))
        return super()._spell(name, label, variant)
