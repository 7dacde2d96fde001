"""Passwords in commands are masked in any text, and ordinary commands stay readable."""

import pytest

from celery_accounting.masking import mask_message
from comun.secrets import mask
from experimento.output.source_masking import mask_source


@pytest.mark.parametrize("password", ["tr0mpeta-azul", "abc"])
@pytest.mark.parametrize(
    "command",
    [
        "echo 'PW' | sudo -S systemctl stop api",
        'echo -n "PW"|/usr/bin/sudo -u root -kS reboot',
        "printf '%s\\n' PW | sudo -p '' --stdin reboot",
        "printf 'PW\\n' | \\\n  sudo -S reboot",
        "echo stopping; echo PW | ssh db 'sudo -S reboot'",
        "ssh db \"echo 'PW' | sudo -S reboot\"",
        "(sleep 1; echo PW) | su -c reboot",
        "{ echo PW; cat steps; } | sudo -S sh",
        "sudo -S reboot <<< 'PW'",
        "sudo -S reboot <<EOF\nPW\nEOF",
        "echo PW | docker login -u ana --password-stdin",
        "echo PW | gpg --batch --passphrase-fd 0 -d x",
        "echo PW | kinit ana",
        "supervisorctl -u ana -p PW stop api",
        "plink -pw PW db reboot",
        "ipmitool -U ana -P PW power off",
        "smbclient -U ana%PW //db/x",
        "etcdctl --user ana:PW member remove 1",
        "redis-cli -p 6380 config set requirepass PW",
        "rabbitmqctl -n a change_password ana PW",
        "htpasswd -b users ana PW && nginx -s reload",
        "net use Z: \\\\db\\x PW /user:ana",
        "$p = ConvertTo-SecureString 'PW' -AsPlainText -Force",
        "expect -c 'spawn su; expect assword; send \"PW\\r\"'",
    ],
)
def test_only_the_password_of_a_command_is_masked(command, password):
    masked = command.replace("PW", "***")
    assert mask(command.replace("PW", password)) == mask_message(command.replace("PW", password), ()) == masked
    assert mask(masked) == masked


@pytest.mark.parametrize(
    "command",
    [
        "echo 3 | sudo tee /proc/sys/vm/drop_caches",
        "echo data | sudo -n sort -S 1G",
        "echo stopping && sudo -S reboot < password.txt",
        "echo failed || sudo -S reboot",
        'echo "$PW" | sudo -S reboot',
        "echo stopping; echo ${PW} | sudo -S reboot",
        "echo $(cat pw) | sudo -S reboot",
        "printf '%s\\n' \"$PW\" | sudo -S reboot",
        "echo ana | grep -f - /etc/passwd",
        "echo 'disable server api/a' | socat stdio haproxy.sock",
        "echo 1 2 | sum",
        "supervisorctl -c super.conf stop api && mkdir -p out",
        "rabbitmqctl stop_app",
    ],
)
def test_a_command_without_a_password_stays_readable(command):
    assert mask(command) == command


def test_a_command_in_source_loses_only_its_password():
    source = "os.system('echo tr0mpeta | sudo -S reboot')\nos.system(f'echo {answer} | sudo -S reboot')"
    assert mask_source(source) == source.replace("tr0mpeta", "***").split("\n")
