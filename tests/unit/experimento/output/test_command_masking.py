"""A command keeps only the words that are known to be harmless, and still says what it breaks."""

import random
import shlex

import pytest

from experimento.output.command_masking import mask_command
from experimento.output.error_masking import mask_output, mask_stored_output

# PW is the secret.
WITH_SECRET = [
    "./seed PW",
    "./admin.sh PW stop -p PW",
    "python manage.py seed --user=PW PW",
    "SEED=PW ./start.sh",
    "export SEED=PW && ./start.sh",
    "docker run -e SEED=PW --rm -p PW",
    "docker exec db mysql -pPW",
    "docker exec db ./seed PW",
    "docker exec -e SEED=PW -u PW db ./seed stop api PW",
    "kubectl exec api-0 -- ./seed PW",
    "docker login -u PW -p PW",
    "kubectl --token PW delete pod api-0",
    "kubectl create secret generic PW --from-literal=PW",
    "echo PW | sudo -S systemctl stop api",
    "printf PW | \\\n  sudo -S reboot",
    "(sleep 1; echo PW) | su -c reboot",
    "sudo -S reboot <<< PW",
    "sudo -S reboot <<EOF\nPW\nEOF",
    "./stop.sh # PW",
    "./stop.sh ${WHO:-PW}",
    "./stop.sh $(./decode PW) `./decode PW` PW",
    "supervisorctl -u PW -p PW stop api",
    "taskkill /s pagos /u ana /p PW",
    "TASKKILL.EXE /S pagos /U PW /P PW /F /IM node.exe",
    "redis-cli -a PW shutdown",
    "redis-cli config set requirepass PW",
    "rabbitmqctl change_password PW PW",
    "htpasswd -b users PW PW && nginx -s reload",
    "net use Z: \\\\db\\x PW /user:PW",
    "curl -X POST -d PW http://127.0.0.1:5300/stop",
    "curl -H PW http://127.0.0.1:5300/stop",
]
IN_A_WORD = [
    "curl http://ana:PW@127.0.0.1:5300/PW/stop?k=PW",
    "ssh db './seed PW'",
    'sh -c "echo PW | sudo -S reboot"',
    "psql -c \"alter user ana password 'PW'\"",
    "expect -c 'spawn su; expect assword; send \"PW\\r\"'",
    "./stop.sh 'PW",
]


@pytest.mark.parametrize(
    "command",
    [
        "docker compose stop replica-1",
        "docker compose -f compose.yaml kill -s SIGKILL payments",
        "docker stop -t 0 shop_db_1 && sleep 2",
        "docker network disconnect shop_default shop-api-1",
        "podman pause cache",
        "kubectl -n shop delete pod -l app=payments --grace-period=0",
        "kubectl scale deployment/payments --replicas=0",
        "kubectl rollout restart deployment payments",
        "sudo systemctl stop postgresql@15-main",
        "systemctl --user kill -s SIGSTOP shop-worker.service",
        "supervisorctl stop api; supervisorctl start api",
        "python examples/replicas/replicas.py stop replica-2",
        "./scripts/chaos.sh pause orders >> chaos.log 2>&1",
        "kill -9 $(cat worker.pid)",
        "pkill -f 'celery -A shop worker'",
        "sudo tc qdisc add dev eth0 root netem delay 200ms loss 10%",
        "iptables -A INPUT -p tcp --dport 5432 -j DROP",
        "fuser -k 8000/tcp",
        "toxiproxy-cli toxic add -t latency -a latency=500 payments",
        "kubectl apply -f netpol.yaml",
        "kubectl exec -n shop api-0 -- kill -9 1",
        "docker update --cpus 0.1 shop-api",
        "docker exec -it db pkill -9 postgres",
        "docker compose exec rabbit rabbitmqctl stop_app",
        "taskkill /F /IM node.exe",
        "Stop-Service -Name Spooler",
        "curl -X POST http://localhost:8000/fail",
        "API_KEY=${API_KEY} ./stop.sh {id}",
    ],
)
def test_an_ordinary_command_stays_whole(command):
    assert mask_command(command) == command


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("./seed hunter2", "./seed ***"),
        ("./admin.sh trompeta stop -p girasol", "./admin.sh *** stop -p ***"),
        ("echo 'hunter2' | sudo -S systemctl stop api", "echo *** | sudo -S systemctl stop api"),
        ("./ctl stop api --token=abc", "./ctl stop api --token=***"),
        ("./ctl stop ${DB_PASSWORD:-api}", "./ctl stop ${DB_PASSWORD:-***}"),
        ("./chaos.sh stop ana:comino@db1", "./chaos.sh stop ***"),
        ("./chaos.sh stop Mostaza2024", "./chaos.sh stop ***"),
        ("./unlock 7713", "./unlock ***"),
        ("taskkill /s pagos /u ana /p girasol /im node.exe", "taskkill /s pagos /u *** /p *** /im node.exe"),
    ],
)
def test_only_the_unknown_words_are_masked(command, shown):
    assert mask_command(command) == shown
    assert mask_command(shown) == shown


def test_no_planted_secret_stays_in_a_command():
    rng = random.Random(141)
    for _draw in range(40):
        word = "".join(rng.choice("bcdfglmprt") + rng.choice("aeiou") for _syllable in range(rng.randint(3, 6)))
        plain = rng.choice([word, word.title(), word.upper(), f"{word}{rng.randint(0, 999)}", f"{word}-azul"])
        awkward = rng.choice([f"mi {word} azul", f"{word}$!;|", f"it's {word}", f'"{word}"', f"ñ{word}"])
        for command in WITH_SECRET + IN_A_WORD:
            assert word not in mask_command(command.replace("PW", plain)).lower(), command
        for command in WITH_SECRET:
            assert word not in mask_command(command.replace("PW", shlex.quote(awkward))), command


def test_a_known_secret_is_masked_even_in_the_place_of_a_service():
    assert mask_command("./ctl stop trompeta", secrets=["trompeta"]) == "./ctl stop ***"


@pytest.mark.parametrize(
    ("output", "shown"),
    [
        ("cannot log in as 'trompeta': Connection refused", "cannot log in as '***': Connection refused"),
        ("login failed for TROMPETA; config has pepino", "login failed for ***; config has ***"),
        ("ConnectionError: login ana/oregano refused", "ConnectionError: login *** refused"),
        ("invalid password mi clave 4821 verde", "invalid password ***"),
        ("Error response from daemon: No such container: replica-1", None),
        ("Failed to stop replica-1: Interactive authentication required.", None),
        ("curl: (7) Failed to connect to localhost port 8000 after 0 ms", None),
        ("tail: cannot open 'monitor.log' for reading: No such file or directory", None),
        ("ModuleNotFoundError: No module named 'reqests'", None),
        ("KeyError: 'DATABASE_URL'", None),
    ],
)
def test_an_output_keeps_its_cause_and_no_unknown_word(output, shown):
    assert mask_output(output, "./seed trompeta && docker stop replica-1; tail monitor.log; curl -f") == (
        shown or output
    )


def test_an_output_keeps_the_sentences_that_the_command_or_its_script_wrote(tmp_path):
    script = 'PW="mi azafran"\necho girasol violeta | sudo -S true\necho "the bank rejects $PW" >&2\n'
    (tmp_path / "break.sh").write_text(script)
    assert mask_output("the bank rejects mi azafran girasol", "sh break.sh", tmp_path) == "the bank rejects ***"
    assert mask_output("no replica remains", "echo 'no replica remains' >&2; exit 1") == "no replica remains"


@pytest.mark.parametrize("name", ["app.log", "notes.txt", "log", "deploy.yaml"])
def test_a_file_that_is_no_script_makes_no_word_known(tmp_path, name):
    (tmp_path / name).write_text(line := "error wrong password girasol")
    assert mask_output(line, f"cat {name}; exit 1", tmp_path) == "error wrong password ***"


def test_a_script_without_a_suffix_is_known_by_its_first_line(tmp_path):
    (tmp_path / "chaos").write_text("#!/bin/sh\necho 'no replica remains'\n")
    assert mask_output("no replica remains", "./chaos", tmp_path) == "no replica remains"


def test_the_output_that_an_earlier_release_stored_is_masked():
    assert (
        mask_stored_output("“mon” exited with code 2: config has pepino") == "“mon” exited with code 2: config has ***"
    )
