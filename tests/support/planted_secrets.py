"""Plant seeded secrets in texts, and search files for them.

A *form* is a text with `§` where a secret goes, or `¤` for a long number. To cover another kind of text, list its
forms, fill them with `Planter.plant`, run the product, and assert that `Planter.find_leaks` returns nothing.
"""

import random
import re
import subprocess
import textwrap
from collections.abc import Iterable
from pathlib import Path

_SYLLABLES = [consonant + vowel for consonant in "bdfglmnprstvz" for vowel in "aeiou"]

# Bodies of `def fail(secret)`, each with what must be recorded of its exception.
EXCEPTIONS = {
    'raise PaymentError(f"card {¤} declined for {secret}")': "PaymentError: card *** declined for ***",
    'raise PaymentError(f"no account {secret!r} here")': "PaymentError: no account '***' here",
    'raise ValueError("card %d of %s is 100%% used" % (¤, secret))': "ValueError: card *** of *** is 100% used",
    'raise ValueError("user %(name)s left" % {"name": secret})': "ValueError: user *** left",
    'raise ValueError("no {} for {name:>3}".format(¤, name=secret))': "ValueError: no *** for ***",
    'raise ValueError("wrong word " + secret + ", sorry")': "ValueError: wrong word ***, sorry",
    'word = "§"\nraise ValueError("refused " + word)': "ValueError: refused ***",
    'word = "§"\nraise ValueError(f"rejected {word}")': "ValueError: rejected ***",
    'password = "§"\nraise ValueError(password)': "ValueError: ***",
    'text = f"order of {secret}"\ntext += " is late"\nraise ValueError(text)': "ValueError: order of *** is late",
    "raise ValueError(LOCKED.format(secret))": "ValueError: account *** is locked",
    "raise ValueError(describe(secret))": "ValueError: nobody knows ***",
    'refuse("the shop is closed")': "PaymentError: the shop is closed",
    'refuse(f"the shop of {secret} is closed")': "PaymentError: the shop of *** is closed",
    'pay("§")': "PaymentError: ***",
    'raise Declined(¤, "§")': "Declined: card *** was declined for ***",
    'raise Expired("§")': "Expired: the pass *** has expired",
    'raise ValueError("out of stock", secret)': "ValueError: ('out of stock', '***')",
    'assert not secret, f"unexpected {secret}"': "AssertionError: unexpected ***",
    "raise KeyError(secret)": "KeyError: '***'",
    "{}[secret]": "KeyError: '***'",
    '{"user": secret}["amount"]': "KeyError: 'amount'",
    "raise ValueError(f\"no {'§'} here\")": "ValueError: no *** here",
    'asyncio.run(fail_later(ValueError(f"no user {secret} now")))': "ValueError: no user *** now",
    "int(secret)": "ValueError: invalid literal for int() with base 10: '***'",
    "getattr(None, secret)": "AttributeError: 'NoneType' object has no attribute '***'",
    "None.total": "AttributeError: 'NoneType' object has no attribute 'total'",
    "undefined": "NameError: name 'undefined' is not defined",
    "[].pop()": "IndexError: pop from empty list",
    'open(f"/none/{secret}")': "FileNotFoundError: [Errno 2] No such file or directory: '***'",
    'subprocess.run(["false", secret], check=True)': (
        f"CalledProcessError: {subprocess.CalledProcessError(1, ['false', '***'])}"  # Python 3.15 drops two quotes
    ),
    'sqlite3.connect("").execute(f"SELECT [{secret}]")': "OperationalError: no such column: ***",
    'try:\n    pay(secret)\nexcept Exception as error:\n    raise OSError(f"not paid: {error!r}") from None': (
        "OSError: not paid: PaymentError('***')"
    ),
    'try:\n    raise Expired(secret)\nexcept Exception as error:\n    raise OSError(f"no entry: {error}") from error': (
        "OSError: no entry: the pass *** has expired"
    ),
    "try:\n    float(secret)\nexcept Exception as error:\n    raise PaymentError(error)": (
        "PaymentError: could not convert string to float: '***'"
    ),
}
_HELPERS = """
import asyncio, sqlite3, subprocess

LOCKED = "account {} is locked"

class PaymentError(Exception):
    pass

class Declined(Exception):
    def __init__(self, number, holder):
        super().__init__(f"card {number} was declined for {holder}")

class Expired(Exception):
    def __str__(self):
        return "the pass %s has expired" % self.args[0]

def describe(name):
    return f"nobody knows {name}"

def refuse(message):
    raise PaymentError(message)

async def fail_later(error):
    future = asyncio.Future()
    future.get_loop().call_soon(future.set_exception, error)
    await future

def pay(word):
    raise PaymentError(word)
"""

EDITS = [
    'pay("§")',
    "pay('§', b'§', r'§')",
    'pay(f"§ {order} §")',
    "pay(f\"{sign('§')}\")",
    'pay(f"{{§}}")',
    'pay("it\'s \\"§\\"")',
    'pay(["§"], ("§",), {"§"})',
    'options = {"user": "§", "other": ["§"]}',
    'word = os.environ.get("WORD", "§")',
    'word = "§" if order else "§"',
    'if word == "§":\n    pass',
    'pay(lambda: "§")',
    "pay(¤)",
    "PIN = ¤",
    "pay()  # §",
    '# pay("§")',
    'def send(word="§"):\n    """§."""',
    'text = """\n§\nthe word is §\n"""',
    'text = ("§"\n    "§")',
    'text = "§ \\\n§"',
]
BROKEN_EDITS = ['pay("§)', 'pay(§")', "pay('it's §')", 'text = """§\n§', 'pay(f"{sign("§")}")']


class Planter:
    """Makes secrets that no program or page has by chance, and remembers them."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._planted: set[str] = set()

    def make_secret(self) -> str:
        """Return a plain word, several of them, or a word with digits and signs."""
        shape = self._random.choice(["{}", "{}", "{} {} {}", "X{}7", "{}-4/{}", "ñ{}"])
        words = ["".join(self._random.choices(_SYLLABLES, k=5)) for _ in range(shape.count("{}"))]
        self._planted.update(words)
        return shape.format(*words)

    def make_number(self) -> str:
        number = str(self._random.randrange(10**15, 10**16))
        self._planted.add(number)
        return number

    def plant(self, form: str) -> str:
        return re.sub("[§¤]", lambda mark: self.make_secret() if mark[0] == "§" else self.make_number(), form)

    def write_failing_module(self) -> str:
        """Return a module whose `FAILURES` raise the exceptions of `EXCEPTIONS`, in that order."""
        functions = [
            f'def fail(secret="§"):\n{textwrap.indent(body, "    ")}\nFAILURES.append(fail)' for body in EXCEPTIONS
        ]
        return self.plant("\n".join([_HELPERS, "FAILURES = []", *functions, ""]))

    def write_edit(self) -> str:
        """Return a function, which nothing calls, with each form of `EDITS` in a random order."""
        body = "\n".join(self._random.sample(EDITS, len(EDITS)))
        return self.plant(f"def edited(order):\n{textwrap.indent(body, '    ')}\n")

    def find_in(self, text: str) -> list[str]:
        return sorted(secret for secret in self._planted if secret in text)

    def find_leaks(self, folders: Iterable[Path]) -> dict[Path, list[str]]:
        """Return the secrets in each file under these folders."""
        files = [path for folder in folders for path in folder.rglob("*") if path.is_file()]
        assert files
        return {path: secrets for path in files if (secrets := self.find_in(path.read_text("utf-8", "replace")))}
