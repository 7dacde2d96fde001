"""Show a user's command without the words that may be secrets.

No rule can tell that `./seed hunter2` has a password. So a word stays only if it is known to be harmless: a program,
the name of an option, a path, a name that the caller knows, or a verb with its service, as in `docker stop api`.
"""

import os
import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from comun.secrets import MASK, is_secret, mask

_TOKEN = re.compile(
    r"""(?P<blank>[^\S\n]+|\\\n)
    |(?P<operator>\d?(?:>>?|<<<|<(?!<))(?:&[\d-])?|[()]|;(?=\S))  # cmd takes `a;b` for one word
    |(?P<separator>&&|\|\||\$\(|[;&|`\n])
    |(?P<word>(?!\#)(?:\$\{[^}\n]*\}|[\\^].|'[^']*'|"(?:[^"\\]|\\.)*"|\$(?!\()|[^\s;&|<>()`'"\\$])+)
    |(?P<rest>\#[^\n]*|.+)  # a comment, a here-document or an open quote
    """,
    re.VERBOSE | re.DOTALL,
)
_QUOTED = re.compile(r"""(['"])((?:(?!\1).)*)\1""", re.DOTALL)
_ASSIGNMENT = re.compile(r"([A-Za-z_]\w*=)(.*)", re.DOTALL)
_OPTION = re.compile(r"--(?:[a-z][a-z-]{0,40})?|-[A-Za-z]{1,3}|-\d{1,2}|/[A-Za-z]{1,3}|-")
_OPTION_WITH_VALUE = re.compile(r"(--[a-z][a-z-]{0,40}=|-[A-Za-z])(.+)", re.DOTALL)
_VARIABLE = re.compile(r"\$\{\w+\}|\{id\}|\{prepared\}")
_REFERENCE = re.compile(r"(\$\{\w+(?::-\*\*\*)?\})")
_WITH_DEFAULT = re.compile(r"\$\{(\w+):-([^}]*)\}")
_SHELL_VARIABLE = re.compile(r"\$[A-Z_]+|\$[!?$]|%[A-Z_]+%")
_PROGRAM = re.compile(r"[A-Za-z./~][\w./\\:+-]*|[\[:]")
_SERVICE = re.compile(r"[A-Za-z0-9][\w.*@%/=,:-]{0,80}")
_LIKE_A_PASSWORD = re.compile(r":.*@|[A-Z][a-z]+\d\d")  # `ana:comino@db`, `Mostaza2024`
FILE_NAME = re.compile(r"[\w./\\:~-]*\.(?:py|sh|js|ps1|bat|cmd|exe|jar|pid|log|txt|sock|sql|db|ya?ml|json|toml|conf)")
_SMALL_QUANTITY = re.compile(r"\d{1,2}(?:\.\d)?|\d{1,3}(?:ms|s|m|%)")  # too short for a PIN
_ADDRESS = re.compile(
    r"((?:https?|rediss?|amqps?)://|(?=localhost:|127\.0\.0\.1:))(?:(.*)@)?"
    r"((?:[\w.-]+|\[[\da-f:]+\]|\$\{\w+\})(?::\d{1,5}|:\$\{\w+\})?)(/[^?#]*)?([?#].*)?"
)


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


# All in lower case. A program follows each of the prefixes.
_PREFIXES = _words("sudo env exec nohup setsid xargs time export set if then else while until do ! {")
_SHELLS = _words("sh bash zsh su ssh cmd powershell pwsh pkill pgrep")  # they take a command as one word
_STOPPERS = _words("pkill killall taskkill service stop-service start-service restart-service stop-process")
_MANAGERS = _STOPPERS | _words(
    "docker docker-compose compose.sh compose.py podman kubectl oc systemctl supervisorctl launchctl pm2 brew"
)
_VERBS = _words("stop start restart kill pause unpause suspend resume crash")  # a service follows, with any program
_MANAGER_VERBS = (
    _VERBS | _STOPPERS | _words("up down rm delete scale drain cordon uncordon connect disconnect logs update taint")
)
_FAULT_TOOLS = _words("tc ip iptables ip6tables nft ufw fuser lsof stress stress-ng toxiproxy-cli pumba")  # no login
_EXEC_OPTIONS = _words("-e --env --env-file -u --user -w --workdir -n --namespace -c --container")  # they take a value
_LOGIN_OPTIONS = _words("-p -u -e --user --username /p /P /u /U")  # of the managers
_SERVER_OPTIONS = {  # they name a module, a queue, an address or a namespace
    "python": _words("-m"),
    "python3": _words("-m"),
    "celery": _words("-A --app -Q --queues -P --pool -l --loglevel -n --hostname --workdir"),
    "flask": _words("--app --host --port -p"),
    "gunicorn": _words("--bind -b --chdir"),
    "kubectl": _words("--namespace -n"),
}
_VOCABULARY = (
    _PREFIXES | _SHELLS | _MANAGERS | _MANAGER_VERBS | _FAULT_TOOLS | _SERVER_OPTIONS.keys()
    | _words("echo printf exit true false test touch mv cp apply patch stop_app start_app flushall flushdb")
    | _words("redis-cli psql curl sleep cat compose container network rollout services worker beat run")
    | _words("status health ping check verify repair corrupt fail break recover reload enable disable shutdown nosave")
    | _words("get post put drop reject input output tcp cont term sigkill sigterm sigstop sigcont fi done } ]")
    | _words("-kill -stop -cont -term -name -id -force -command /dev/null")
)  # fmt: skip


def mask_command(
    command: str, folder: Path | None = None, names: Collection[str] = (), secrets: Collection[str] = ()
) -> str:
    """Return a shell command with only its harmless words. Without a `folder`, no path is looked up.

    A known secret is masked in any place. A reference to one, as in `TOKEN=${TOKEN}`, stays.
    """
    parts = _REFERENCE.split(_Masker(folder, names).mask_command(command))
    return "".join(part if _REFERENCE.fullmatch(part) else mask(part, secrets) for part in parts)


def split_command_words(command: str, folder: Path | None) -> tuple[str, list[str]]:
    """Return the words of a command that its output may show, as one text, and those that it must not."""
    masker = _Masker(folder)
    shown = masker.mask_command(command)
    return " ".join([shown, *masker.printed]), masker.hidden


@dataclass(slots=True)
class _Masker:
    """Masks commands. Its methods take `before`, the earlier words of the same simple command."""

    folder: Path | None
    names: Collection[str] = ()
    hidden: list[str] = field(default_factory=list)
    printed: list[str] = field(default_factory=list)  # masked too, but the command is meant to print them

    def mask_command(self, command: str) -> str:
        pieces = []
        before: list[str] = []
        is_in_backquotes = False
        for token in _TOKEN.finditer(command):
            text = token[0]
            if token["word"]:
                known_count = len(self.hidden)
                pieces.append(self._mask_word(text, before))
                if before[:1] in (["echo"], ["printf"]) and not re.match(r"[^;&\n]*\|[^|]", command[token.end() :]):
                    self.printed += self.hidden[known_count:]
                    del self.hidden[known_count:]
                before.append(text)
                continue
            pieces.append(self._hide(text) if token["rest"] else text)
            is_in_backquotes ^= text == "`"
            if token["separator"] and (text != "`" or is_in_backquotes):
                before = []
            elif not token["blank"] and (before or text != "("):
                before = [text]  # neither a program nor a service follows
        return "".join(pieces)

    def _mask_word(self, word: str, before: Sequence[str]) -> str:
        before = _drop_outer_command(before)
        is_first = all(earlier in _PREFIXES or _ASSIGNMENT.match(earlier) for earlier in before)
        if (is_first or before[-1] in ("-e", "--env")) and (assignment := _ASSIGNMENT.fullmatch(word)):
            return assignment[1] + self._mask_value(assignment[2], [assignment[1]])
        if _OPTION.fullmatch(word) or (is_first and _PROGRAM.fullmatch(word)):
            return word
        if word.lower() not in _VOCABULARY and (option := _OPTION_WITH_VALUE.fullmatch(word)):
            return option[1] + self._mask_value(option[2], [*before, option[1].removesuffix("=")])
        return self._mask_value(word, before)

    def _mask_value(self, value: str, before: Sequence[str]) -> str:
        quoted = _QUOTED.fullmatch(value)
        quote, text = quoted.groups() if quoted else ("", value)
        if not _VARIABLE.sub("", text) or (quote != "'" and _SHELL_VARIABLE.fullmatch(text)):
            return value
        if variable := _WITH_DEFAULT.fullmatch(text):
            name, default = variable.groups()
            shown = self._hide(default) if is_secret(name) else self._mask_value(default, before)
            return f"{quote}${{{name}:-{shown}}}{quote}"
        if address := _ADDRESS.fullmatch(text):
            return quote + self._mask_address(*address.groups("")) + quote
        is_credential = bool(before) and before[-1].startswith("-") and is_secret(before[-1])
        if not is_credential and (self._is_harmless(text) or _is_service(text, before)):
            return value
        if quote and self._is_script(text, before):
            return quote + self.mask_command(text) + quote
        return self._hide(text)

    def _mask_address(self, scheme: str, login: str, server: str, path: str, query: str) -> str:
        segments = (part if self._is_word_known(part) else self._hide(part) for part in path.split("/"))
        masked_login = login and self._hide(login) + "@"
        return scheme + masked_login + server + "/".join(segments) + (query and query[0] + self._hide(query[1:]))

    def _is_script(self, text: str, before: Sequence[str]) -> bool:
        """Return whether a quoted text is a command, as after `sh -c`, and not a phrase."""
        program = text.strip().partition(" ")[0]
        return text.startswith("$(") or (not _SHELLS.isdisjoint(_list_programs(before)) and self._is_harmless(program))

    def _is_word_known(self, word: str) -> bool:
        word = _VARIABLE.sub("", word)
        return not word or word.lower() in _VOCABULARY or word in self.names or bool(_SMALL_QUANTITY.fullmatch(word))

    def _is_harmless(self, word: str) -> bool:
        if self._is_word_known(word) or FILE_NAME.fullmatch(_VARIABLE.sub("", word)):
            return True
        return self.folder is not None and os.path.exists(self.folder / word)  # noqa: PTH110 it never raises

    def _hide(self, text: str) -> str:
        self.hidden += [text, re.sub(r"""['"\\]""", "", text)]
        return MASK


def _list_programs(words: Sequence[str]) -> list[str]:
    """Spell each word as the sets above would if it were a program."""
    return [re.split(r"[/\\]", word.lower())[-1].removesuffix(".exe") for word in words]


def _drop_outer_command(words: Sequence[str]) -> Sequence[str]:
    """Return the words of the command that runs in a container: `pkill` of `docker exec -it db pkill`."""
    if "exec" not in words or _MANAGERS.isdisjoint(_list_programs(words[: words.index("exec")])):
        return words
    if "--" in words:
        return words[words.index("--") + 1 :]
    for position in range(words.index("exec") + 1, len(words)):
        is_container = not words[position].startswith("-") and words[position - 1] not in _EXEC_OPTIONS
        if is_container:
            return words[position + 1 :]
    return words


def _is_service(word: str, before: Sequence[str]) -> bool:
    """Return whether a word names what a command acts on, as `api` does in `docker stop -t 0 api`."""
    if not (before and _SERVICE.fullmatch(word)) or _LIKE_A_PASSWORD.search(word):
        return False
    previous = before[-1]
    programs = _list_programs(before)
    if previous in (*_VERBS, "cd") or any(previous in _SERVER_OPTIONS.get(program, ()) for program in programs):
        return True
    program = next((program for program in programs if program not in _PREFIXES), "")
    if program in _FAULT_TOOLS:
        return True
    if _MANAGERS.isdisjoint(programs) or previous in _LOGIN_OPTIONS:
        return False
    verb = next((program for program in programs if program in _MANAGER_VERBS or program in ("exec", "run")), "")
    return verb in _MANAGER_VERBS or verb == "exec"
