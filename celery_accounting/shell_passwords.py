"""Find the passwords that no option marks in shell source: those on standard input, and those given by position.

It runs on Python 3.9, which has no possessive quantifiers, so each repetition is bounded.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

_PART = (  # of a word
    r"""(?:[^\s'"\\;&|()<>]|(?<=\$)\([^)\n]{0,200}\)|\\[^\n]|'[^'\n]{0,300}'|"(?:[^"\\\n]|\\.){0,300}")"""
)
_WORD = rf"{_PART}{{1,300}}"
_BLANK = r"(?:[ \t]|\\\n)"
_GAP = rf"{_BLANK}{{1,40}}"
_SAME_COMMAND = r"(?:[^;&|\n\\]|\\[\s\S]){0,200}?"

# What reads a password from its standard input. `sudo` without -S does not, as in `echo 3 | sudo tee …`.
_SUDO_OPTION = rf"(?:-[ugph]{_GAP}(?!-){_WORD}|-[\w=-]{{1,40}})"
_READER = (
    rf"(?<![\w.-])(?:sudo(?:{_GAP}{_SUDO_OPTION}){{0,6}}?{_GAP}(?:-[A-Za-z]{{0,6}}S[A-Za-z]{{0,6}}|--stdin)"
    r"|su|chpasswd|smbpasswd|htpasswd|(?<!etc/)(?<!grep )passwd|kinit|cryptsetup|sshpass(?! -[pfe])|vault login"
    r"|--(?:password|passwd|passphrase|token|secret)-(?:stdin|fd)|--with-token|-pass(?:in|out)? stdin)(?![\w./-])"
)
_END_OF_GROUP = r"(?:[;&][^|(\n]{0,200}?)?(?:\)|(?<=[; ])\})"  # as in `(echo secret; echo y) | …`
_PIPE = r"\|(?!\|)\n?"

# In each pattern, the group `words` has the password.
_FORMS = (
    # echo secret | sudo -S …
    rf"(?<![\w-])(?:echo|printf|yes)(?=(?P<words>(?:{_GAP}{_WORD}){{1,12}}){_BLANK}{{0,40}}"
    rf"(?:{_END_OF_GROUP}{_BLANK}{{0,40}})?{_PIPE}{_SAME_COMMAND}{_READER})",
    # sudo -S … <<< secret
    rf"""{_READER}{_SAME_COMMAND}<<<{_BLANK}{{0,40}}(?P<words>{_WORD})""",
    # sudo -S … <<EOF, with the password in the document's first line
    rf"""{_READER}{_SAME_COMMAND}(?<!<)<<(?!<)[^\n]{{1,200}}\n(?P<line>[^\n]{{1,300}})""",
    # rabbitmqctl change_password USER secret
    rf"rabbitmqctl {_SAME_COMMAND}(?:add_user|change_password|authenticate_user){_GAP}{_WORD}{_GAP}(?P<words>{_WORD})",
    # htpasswd -b FILE USER secret
    rf"(?:htpasswd|mosquitto_passwd)(?={_SAME_COMMAND} -[A-Za-z]{{0,4}}b)"
    rf"(?:{_GAP}{_WORD}){{2,8}}{_GAP}(?P<words>{_WORD})",
    # net use \\server\share secret /user:USER
    rf"(?<![\w-])net use {_SAME_COMMAND}\\\\\S{{1,200}}{_GAP}(?![/*])(?P<words>{_WORD})",
    # ConvertTo-SecureString secret, and vault login secret
    rf"(?:(?i:ConvertTo-SecureString(?: -AsPlainText| -Force| -String){{0,3}})|vault login){_GAP}(?P<words>{_WORD})",
    # expect "password:"; send "secret\r"
    r"""expect [^\n]{0,80}?assword[^\n]{0,20}?\s{0,40}send (?:-- )?\\?["'](?P<line>[^"'\\\n]{1,300})""",
)
_PATTERNS = tuple(map(re.compile, _FORMS))
_HINT = re.compile(
    r"sudo|\bsu\b|assw|-pass|kinit|cryptsetup|sshpass|-stdin|-token|rabbitmqctl|vault|net use|(?i:secures)"
)
_WORD_PATTERN = re.compile(_WORD)
_QUOTED = re.compile(r"""\$?(\\?['"])(.*?)(?:\\n)?\1""")
# An option, a format of `printf`, or a value that the shell, the suite or an f-string fills in.
_NO_PASSWORD = re.compile(
    r"""-[neE]{0,3}|--|-[a-z]{1,20}=\w{1,20}|(['"]?)(?:%s|%\w{1,80}%|\\n|\$?\{[\w.]{1,80}\}|:){0,8}\1"""
    r"""|(\\?"|)(?:\$\w{1,80}|\$\(.*\)|`.*`)(?:\\n)?\2"""
)


def find_shell_passwords(text: str) -> Iterator[tuple[int, int]]:
    """Yield the spans of the passwords, without their quotes. They may overlap."""
    if not _HINT.search(text):  # most texts end here
        return
    for pattern in _PATTERNS:
        for match in pattern.finditer(text):
            if match.lastgroup == "line":
                spans = [match.span("line")]
            else:
                spans = [word.span() for word in _WORD_PATTERN.finditer(text, *match.span("words"))]
            for start, end in spans:
                if not _NO_PASSWORD.fullmatch(text, start, end):
                    quoted = _QUOTED.fullmatch(text, start, end)
                    yield quoted.span(2) if quoted else (start, end)
