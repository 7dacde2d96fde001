"""A command whose secrets have moved gives its programs what a real shell gives them for the original."""

import os
import random
import re
import shlex
import subprocess
from urllib.parse import quote

import pytest

from comun.errors import ConfigurationError
from experimento.discovery.command_secrets import protect_command, protect_template
from experimento.discovery.toml_text import format_table
from experimento.discovery.vault import Vault
from experimento.processes.command_line import build_pattern, build_start_command
from experimento.processes.machine import LocalProcess
from experimento.system.file import env_file
from experimento.system.reading import parse_system
from experimento.system.request.http_request import fill_placeholders

ROUNDS = 4
RECORDER = '#!/bin/sh\nprintf "[%s]" "$@"; /usr/bin/env; /bin/cat\n'
QUOTINGS = (
    shlex.quote,
    lambda text: '"' + re.sub(r'([$`"\\])', r"\\\1", text) + '"',
    lambda text: re.sub(r"(\W)", r"\\\1", text),
)
# SECRET is quoted for the shell, and ENCODED for a URL.
SIMPLE_COMMANDS = (
    "seed --password SECRET --rows 1",
    "seed --api-key=SECRET --webhook https://chat/ENCODED",
    "curl -u ENCODED: http://web",
    "seed -u ana:SECRET",
    "seed exec -e DBPASS=SECRET db mysql -h mongo -uroot -pSECRET shop",
    "curl http://web/login -sSu ana:SECRET",
    "curl --user=ana:SECRET -H 'X-Token: 'SECRET",
    "curl 'http://web/?a=1&token=ENCODED&b=2' -d 'user=a&password=ENCODED'",
    "curl https://hooks.example/services/T0/ENCODEDabcdefgh",
    "seed redis-cli -p 6380 -a SECRET",
    "seed postgresql://app:SECRET@db/shop app:SECRET@db",
    "seed 'host=db password=ENCODED' 'mysql -pENCODED' \"CREATE USER a IDENTIFIED BY 'ENCODED'\"",
)
SHELL_COMMANDS = (
    "seed postgresql://app:ENCODED@${PGHOST}/db {id}",
    'seed "postgresql://$PGHOST:ENCODED@$PGHOST/db"',
    "PGPASSWORD=SECRET seed -h ${PGHOST} | seed --token \\\n SECRET # password=ENCODED",
    'export MYSQL_PWD=SECRET; seed "$(seed --password SECRET)" && (seed --pass SECRET)',
    "seed --token SECRET <<EOF\nit's $PGHOST\npassword=ENCODED\nEOF\nseed --token SECRET",
    "seed <<'EOF'\nALTER USER a PASSWORD 'ENCODED$Z'\nEOF",
    'seed "`seed --password ENCODED`"',
    "seed --password $'ENCODED\\tZ'",
)


@pytest.fixture
def environment(tmp_path):
    """An environment with no programs but the shell, `env` and recorders."""
    for name in ("seed", "curl"):
        (tmp_path / name).write_text(RECORDER)
        (tmp_path / name).chmod(0o700)
    (tmp_path / "sh").symlink_to("/bin/sh")
    (tmp_path / "env").symlink_to("/usr/bin/env")
    return {"PATH": str(tmp_path), "PGHOST": "db"}


def plant_secret(template, chance):
    """Fill a template with a secret in which a `Z` stands between all other characters."""
    secret = "Z" + "Z".join(chance.choices([*"a0-./+=&?#%@:;,'\"\\ <>$*()[]{}`|!ñ", "%40"], k=5)) + "Z"
    return template.replace("ENCODED", quote(secret, safe="")).replace("SECRET", chance.choice(QUOTINGS)(secret))


def run(command, environment):
    argv = ["/bin/sh", "-c", fill_placeholders(command, {"id": "17"})]
    output = subprocess.run(argv, env=environment, input=b"", capture_output=True, check=True).stdout
    return output.decode()


def write_and_read(command, vault, folder, environment):
    (folder / "a.env").write_text(env_file.format_variables(vault.values))
    table = format_table("[put]", {"command": "true", "prepare": command})
    text = "\n".join(['name = "a"', 'env_file = "a.env"', *table])
    return parse_system(text, folder / "a.toml", environment.get).tables.put.prepare


@pytest.mark.parametrize("template", [*SIMPLE_COMMANDS, *SHELL_COMMANDS])
def test_prepare_passes_the_same_arguments_without_showing_its_secret(template, tmp_path, environment):
    chance = random.Random(template)
    for number in range(ROUNDS):
        command = plant_secret(template, chance)
        if number % 2 and "${" not in template:
            command = f"sh -c {chance.choice(QUOTINGS[:2])(command)}"
        vault = Vault(environment.get)
        protected = protect_command("PREPARE_SECRET", command, vault)
        assert "Z" not in protected, command
        restored = write_and_read(protected, vault, tmp_path, environment)
        assert run(restored, environment) == run(command, environment), command


@pytest.mark.parametrize("template", SIMPLE_COMMANDS)
def test_a_process_is_found_and_started_without_showing_its_secret(template, tmp_path, environment):
    chance = random.Random(template)
    for _round in range(ROUNDS):
        host, *words = shlex.split(plant_secret(f"app:SECRET@db {template}", chance))
        variables = {**environment, "DB_HOST": host}
        process = LocalProcess(pid=os.getpid(), words=tuple(words), cwd=tmp_path, environment=variables)
        vault = Vault(environment.get)
        start = build_start_command(process, tmp_path, vault, environment, keeps_path=True).partition(" >>")[0]
        pattern = build_pattern(process, tmp_path, wildcard=r"\S+")
        assert "Z" not in start + pattern
        assert re.fullmatch(pattern, " ".join(words))
        restored = write_and_read(start, vault, tmp_path, environment)
        assert run(restored, environment) == run(shlex.join(["env", f"DB_HOST={host}", *words]), environment)


@pytest.mark.parametrize(
    "command",
    [
        "mkdir -p out && psql -p 5432 -U app --no-password shop | sort -u --key 2",
        "celery -A shop.app:celery worker -P solo -n a@%h",
        "mysql -P3306 -u app -p shop; cp -pr a b",
        "docker run -p 80:80 -u 1000:1000 shop:1@sha256:abc",
        "redis-cli -p 6380 set order:{id} 1",
        "psql postgresql://shop_user@db/shop -c \"UPDATE a SET token=NULL, mail='a@b.org'\"",
        'curl -u "ana:$PASS" -H "Authorization: Bearer ${TOKEN}" http://web:80/a@b.org',
        'PGPASSWORD="$(cat pw)" seed --password-file pw --passengers 12 --token {id} postgres://a:${PW}@db',
        "python -c \"session = Session(); connect(password=os.environ['PW'])\"",
        "python -c 'with Session() as session: session.add(min(rows, key=len))' add_one_overdue_invoice_for_reminders",
        "seed 'unclosed \\",
    ],
)
def test_a_command_without_secrets_stays_as_written(command):
    assert protect_command("S", command, Vault({}.get)) == command


@pytest.mark.parametrize(
    ("protect", "text", "protected"),
    [
        (protect_command, "sshpass -p hunter ssh -p 22 db", "sshpass -p ${S} ssh -p 22 db"),
        (protect_command, "curl -u 'ana:hunter'", "curl -u 'ana:${S}'"),
        (protect_command, "seed ${DB_PASSWORD:-hunter} ${PORT:-5432}", "seed ${DB_PASSWORD} ${PORT:-5432}"),
        (protect_command, "seed <<< password=hunter", "seed <<< password=${S}"),
        (protect_command, "python -c \"add(1, password='hunter')\"", "python -c \"add(1, password='${S}')\""),
        (protect_template, "postgres://app:hunter@${PGHOST}/db", "postgres://app:${S}@${PGHOST}/db"),
    ],
)
def test_only_the_secret_moves(protect, text, protected):
    vault = Vault({}.get)
    assert protect("S", text, vault) == protected
    assert list(vault.values.values()) == ["hunter"]


def test_a_secret_that_cannot_be_moved_exactly_is_refused():
    with pytest.raises(ConfigurationError, match="PASSWORD"):
        protect_command("S", "seed --password $'a\\tb' '${PGHOST}'", Vault({}.get))
