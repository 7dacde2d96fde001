"""Source is shown with its code and its keys, and without its other strings, comments and long numbers."""

import ast
import difflib
import random

import pytest

from experimento.output.source_masking import mask_diff, mask_source
from tests.support.planted_secrets import BROKEN_EDITS, Planter
from tests.support.seeds import read_seeds

SECRETS = ["tr0mpeta-azul", "trompeta", "Tr0mpeta y ñandú"]
SECRET_LINES = [
    'smtp.login("ana", "$")',
    'smtp.login(\n    "ana",\n    "$",\n)',
    'get(url, auth=HTTPBasicAuth("ana", "$"))',
    'pika.PlainCredentials("ana", "$")',
    'iniciar_sesion("ana", "$")',
    'pymysql.connect("db", "ana", "$")',
    'ftplib.FTP("files", "ana", "$")',
    'if token == "$":\n    pass',
    'if "$" != request.headers.get("X-Api-Key"):\n    pass',
    'is_admin = password in ("$", "$")',
    'is_admin = get_token() == "$"',
    'is_admin = hmac.compare_digest(given, "$")',
    'jwt.encode(payload, "$")',
    'jwt.decode(text, "$")',
    'hmac.new("$".encode(), body)',
    'URLSafeSerializer("$")',
    'options = {"llave": "$"}',
    'CONTRASEÑA = "$"',
    'DBPASS = "$"',
    'mi_contra = "$"',
    'yagmail.SMTP("ana", "$")',
    "claveDeAcceso = '$'",
    'user, password = "ana", "$"',
    'app.config["SECRET_KEY"] = "$"',
    'self.pwd = given or "$"',
    'os.environ.setdefault("DB_PASSWORD", "$")',
    'def send(to, credencial="$"):\n    pass',
    '# smtp.login("ana", "$")',
    "send()  # la llave es $",
    'def get_password():\n    return "$"',
    'match token:\n    case "$":\n        pass',
    'is_admin = token.startswith("$")',
    "os.system('echo $ | sudo -S reboot')",
    'PASSWORD = "$"\npay("$")',
    'p = "$"\nsmtp.login("ana", p)',
    'FIRMA = "$"\njwt.encode(payload, FIRMA)',
    'CLAVE = "$" \\\n    "$"',
    'PASSWORD = (\n    "$"  # first\n    "$"\n)',
]
PLAIN_LINES = [
    'counts["answers"] += 1',
    'rows = sorted(rows, key=lambda row: row["status"]["p95"])',
    'rows.sort(key=itemgetter("status"))',
    'token = os.environ["PAYMENTS_TOKEN"] or os.getenv("TOKEN", "")',
    'headers = {"Idempotency-Key": key, "retries": 3}',
    "self.tokens = min(100, self.tokens + 1)",
    "client.connect(host, 5000, timeout=0.9999, retries=250)",
    'text = ", ".join(names) + f"{order.id}: {row[\'total\']!r}\\n"',
    "return answers if answers is not None else [not_yet for not_yet in range(3)]",
]


def mask_module(code):
    return "\n".join(mask_source(code))


def mask_as_diff(code):
    diff = "\n".join(f"+{line}" for line in code.split("\n"))
    return "\n".join(line.removeprefix("+") for line in mask_diff(diff).split("\n"))


def mask_broken_module(code):
    return mask_module(f"{code}\nif").removesuffix("\nif")


MASKERS = [mask_module, mask_as_diff, mask_broken_module]


@pytest.mark.parametrize("mask", MASKERS)
@pytest.mark.parametrize("seed", read_seeds("0-4"))
def test_no_planted_secret_is_shown_and_every_line_stays(mask, seed):
    planter = Planter(seed)
    for code in (planter.write_edit().rstrip(), *map(planter.plant, BROKEN_EDITS[:3])):
        assert planter.find_in(mask(code)) == []
        assert mask(code).count("\n") == code.count("\n")
    assert planter.find_in("".join(mask(planter.plant(form)) for form in BROKEN_EDITS)) == []


@pytest.mark.parametrize("mask", MASKERS)
def test_a_credential_is_masked_however_it_is_used(mask):
    masked = [mask(form.replace("$", secret)) for form in SECRET_LINES for secret in SECRETS]
    assert [code for code in masked if "mpeta" in code or "ñandú" in code] == []


@pytest.mark.parametrize("mask", MASKERS)
@pytest.mark.parametrize(
    "code",
    [
        'pay("x7Kq2mPz-9fLw_Hc3RtY8uVb1N")',
        'ping("https://ping.example/7c9e6679-7425-40de-944b-e07fc1f90ae7")',
        "send()  # el token es x7Kq2mP",
        'print("use el token x7Kq2mP")',
    ],
)
def test_a_word_that_looks_like_a_key_is_masked(mask, code):
    assert not any(part in mask(code) for part in ("x7K", "7c9e"))


@pytest.mark.parametrize("mask", MASKERS)
def test_code_and_keys_stay(mask):
    assert mask("\n".join(PLAIN_LINES)).split("\n") == PLAIN_LINES


@pytest.mark.parametrize("mask", MASKERS)
@pytest.mark.parametrize(
    "code",
    [
        'pay("§")  # §',
        'pay(f"§ {order.id} §", b"§")',
        'row = {"name": "§"}.get("name", "§")',
        'x = a if b else ["§"]',
        'names = {"ana": "§" if a else "§"}',
    ],
)
def test_only_the_values_of_a_line_are_masked(mask, code):
    assert mask(code.replace("§", "trompeta")) == code.replace("§", "***")


@pytest.mark.parametrize(
    "code", ["pay(4821)", "cvv = 482", "pay(0x4821AF)", 'users["x7Kq2mPz48"]', 'users["a48@shop.example"]']
)
def test_a_pin_or_a_key_that_is_no_word_is_masked(code):
    assert "48" not in mask_module(code)


def test_what_the_shipped_file_has_stays():
    shipped = 'say("No disponible", 4821)  # as before\n"""One.\n\nTwo.\n"""\n'
    edited = 'log("No disponible", "trompeta", 4821)  # as before\n"""One.\ntrompeta\nTwo.\n"""\n'
    assert mask_source(edited, shipped=shipped) == edited.replace("trompeta", "***").splitlines()


@pytest.mark.parametrize("added", ["trompeta", "The word is trompeta.", "word = trompeta"])
@pytest.mark.parametrize("position", [1, 5, 9])
def test_a_stored_diff_that_cuts_a_string_shows_none_of_it(added, position):
    shipped = ['text = """Start.', *["More of the text."] * 8, '"""', "pay()"]
    edited = [*shipped[:position], added, *shipped[position:]]
    masked = mask_diff("\n".join(difflib.unified_diff(shipped, edited, "a/x.py", "b/x.py", lineterm="")))
    assert "trompeta" not in masked
    assert masked.startswith("--- a/x.py\n+++ b/x.py\n@@ ")


def test_masking_a_diff_again_changes_nothing():
    """A summary holds a masked diff, and the page masks the summary's."""
    masked = mask_as_diff(Planter(0).write_edit())
    assert mask_as_diff(masked) == masked


def list_names(code):
    nodes = ast.walk(ast.parse(code))
    return [getattr(node, "id", getattr(node, "attr", type(node))) for node in nodes]


def test_any_mixture_keeps_its_lines_and_its_syntax_tree():
    rng = random.Random(121)
    for _module in range(30):
        statements = rng.choices([*SECRET_LINES[:-1], *PLAIN_LINES], k=12)
        code = "\n".join(statements).replace("$", rng.choice(SECRETS))
        masked = mask_module(code)
        assert "mpeta" not in masked
        assert masked.count("\n") == code.count("\n")
        assert list_names(masked) == list_names(code)
