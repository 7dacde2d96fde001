"""Generated requests: what `--vary auto` sends differs from what curl sends only in the unique values."""

import json
import os
import random
import re
import shlex
import shutil
import subprocess
import threading
from urllib.parse import quote, urlencode

import pytest
from werkzeug.serving import make_server

from experimento.discovery import curl, toml_text
from experimento.discovery.browsing import Browser
from experimento.discovery.repetition import choose_field_names
from experimento.discovery.vault import Vault
from experimento.system.reading import parse_system
from experimento.workload.client import send_one_request
from tests.support.signups import create_app

pytestmark = pytest.mark.extended
UUID4 = "[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}"
UNIQUE = [  # the names of a field, and its values with the shapes that the application accepts
    (
        ["email", "form-0-email", "user[email]", "contactEmail", "correo"],
        {
            "ana.garcia@shop-mail.com": r"[a-z]{3}\.[a-z]{8}@example\.com",
            "Bo+1@example.org": r"[A-Z][a-z]\+\d@example\.org",
            "josé@españa.es": r"[a-z]{3}é@example\.com",
        },
    ),
    (
        ["username", "userName", "signup-user_name", "nickname"],
        {"eva": "[a-z]{3}", "Íñigo_84": r"Íñ[a-z]{3}_\d\d", "юля": "[\u0430-\u044f]{3}", "山田太郎": r"\w{4}"},
    ),
    (["slug", "post_slug"], {"my-first-post": "[a-z]{2}-[a-z]{5}-[a-z]{4}"}),
    (["orderNumber", "invoice_no"], {417: r"[1-9]\d\d", "ORD-2026-0001": r"ORD-\d{4}-\d{4}"}),
    (["code", "couponCode", "external_id"], {"SAVE20": r"[A-Z]{4}\d\d", "3f2b8c1e-9d4a-4e6f-8a7b-1c2d3e4f5a6b": UUID4}),
    (["reference"], {"aB3dE6gH9jK2mN5pQ8sT1vW4": r"(?:[a-z][A-Z]\d){8}"}),  # `init` takes it for a secret
]
FIXED = {
    **{"password": "c0rrect horse&", "country_code": "ES", "postalCode": "28001", "currency_code": "EUR"},
    **{"language_code": "es", "product_code": "LAMP-1", "category_slug": "lamps", "quantity": 2, "user": 7},
    **{"from_email": "shop@example.net", "note": 'say "{id}" ${HOME} ñ', "otp_code": "123456"},
}


@pytest.fixture
def site():
    received = []
    server = make_server("127.0.0.1", 0, create_app(str, received))
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    yield f"http://127.0.0.1:{server.port}", received
    server.shutdown()
    thread.join()


def generate_request(seed, origin, folder):
    """Return curl's arguments, and the shape of each value that must vary."""
    chance = random.Random(seed)
    fields = dict(chance.sample(sorted(FIXED.items()), 5))
    shapes = {}
    for names, values in chance.sample(UNIQUE, chance.randint(1, 3)):
        name = chance.choice(names)
        value, shapes[name] = chance.choice(list(values.items()))
        fields[name] = value
    query = {"seed": f"s{seed}", "unique": "|".join(shapes)}
    copy = chance.choice([f"confirm_{name}", f"{name}2", "segment", "header" if str(value).isascii() else "segment"])
    fields[copy] = value
    shapes[copy] = shapes[name]
    url = f"{origin}/api/items/{quote(str(fields.pop('segment', 'new')))}?{urlencode(query)}"
    header = ["-H", f"X-Item: {fields.pop('header', 'none')}"]
    document = chance.choice([fields, [fields], {"data": [{"attributes": fields}]}])
    text = json.dumps(document, ensure_ascii=chance.random() < 0.5, indent=chance.choice([None, 1]))
    (folder / "body.json").write_text(text, encoding="utf-8")
    parts = "".join(f'--b\r\nContent-Disposition: form-data; name="{key}"\r\n\r\n{fields[key]}\r\n' for key in fields)
    bodies = [
        [url, "--json", text],
        [url, "--json", "@body.json"],
        [url, "--data-raw", urlencode(fields)],
        [url, "--data-raw", urlencode(fields, quote_via=quote)],
        [url, *(word for key in fields for word in ("--form-string", f"{key}={fields[key]}"))],
        [url, "-H", "Content-Type: multipart/form-data; boundary=b", "--data-raw", parts + "--b--\r\n"],
        [f"{url}&{urlencode(fields)}", "-X", "POST"],
    ]
    return [*bodies[seed % len(bodies)], *header], shapes


def describe_system(arguments, folder):
    """Return the system of the file that `init --vary auto` writes."""
    path = folder / "experiment.toml"
    vault = Vault({}.get)
    command = shlex.join(["curl", *arguments]).replace("\r\n", r"'$'\r\n''")
    (call,) = curl.parse_commands([command], {}.get, folder).calls
    browser = Browser(path, vault, str)
    browser.prepare(call)
    call.vary = choose_field_names(browser.build_system(call), ["auto"])
    lines = ["name = 'a'", *toml_text.format_table("[put]", call.table())]
    return parse_system("\n".join(lines), path, vault.values.get)


@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_only_the_unique_values_and_their_copies_differ_from_what_curl_sends(site, tmp_path, monkeypatch):
    monkeypatch.setenv("VAR_DIR", str(tmp_path))
    origin, received = site
    for seed in range(int(os.environ.get("VARIED_REQUESTS", "42"))):
        arguments, shapes = generate_request(seed, origin, tmp_path)
        received.clear()
        subprocess.run([shutil.which("curl"), "-fsg", *arguments], cwd=tmp_path, check=True, capture_output=True)
        system = describe_system(arguments, tmp_path)
        assert [send_one_request(system)[0].code for _request in range(2)] == [201, 201], arguments
        by_curl, *varied = received
        *_others, source, copy = shapes
        for values in varied:
            assert values.keys() == by_curl.keys(), arguments
            assert {name for name in values if values[name] != by_curl[name]} == shapes.keys(), arguments
            assert str(values[copy]) == str(values[source]), arguments
            for name, shape in shapes.items():
                assert re.fullmatch(shape, str(values[name])), arguments
                assert type(values[name]) is type(by_curl[name]), arguments
