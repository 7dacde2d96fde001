"""Recognise the lines that were written before a text of `comun/messages.py` was reworded.

They are reported apart, and then compared as if they had today's text. They still fail the reconciliation, because a
search and replace in the file leaves the same evidence.
"""

from collections import defaultdict
from dataclasses import replace

import numpy as np

from comun.i18n.language import _
from comun.messages import Hop, Status
from experimento.reconciliation.evidence import Scope, SuiteSnapshot
from experimento.reconciliation.findings import MAX_CANDIDATES, Discrepancies, Discrepancy, Kind, Witness
from experimento.reconciliation.id_columns import Integers
from experimento.reconciliation.log_lines import TEMPLATES, LogLines, parse_wall_time

_LEAST_LINES = 6  # of one text, unless they are most of its lines


def adopt_reworded_lines(
    evidence: SuiteSnapshot, scope: Scope, findings: Discrepancies
) -> tuple[SuiteSnapshot, list[Status]]:
    """Return the evidence with each reworded line of `logs.txt` under its template, and the statuses of such lines."""
    lines = evidence.logs
    if lines is None:
        return evidence, []
    sent_texts = {line.encode().rstrip(b"\n") for _task, line in evidence.plain}
    unknown = [(number, text) for number, text in lines.others if text not in sent_texts]
    if not unknown:
        return evidence, []
    walls = np.array([parse_wall_time(text) for _number, text in unknown])
    numbers = np.array([number for number, _text in unknown])
    indices_by_text = defaultdict(list)
    tails = [text.partition(b"] - ")[2] for _number, text in unknown]
    for index, text in enumerate(tails):
        indices_by_text[text].append(index)

    rows = evidence.rows
    statuses = []
    for template, (hop, status, tail) in enumerate(TEMPLATES):
        is_owner = rows.present(hop) if status is None else rows.present(hop) & (rows.status == status)
        expected = evidence.walls(rows.times[hop - 1][is_owner])
        current_numbers = lines.numbers[template]
        is_missing = np.isin(walls, np.setdiff1d(expected, lines.walls[template]))
        for text in dict.fromkeys(tails[index] for index in np.flatnonzero(is_missing)):
            indices = indices_by_text[text]
            if indices and is_missing[indices].all() and _is_block(numbers[indices], current_numbers, len(expected)):
                del indices_by_text[text]
                lines = _move_to_template(lines, template, walls[indices], numbers[indices])
                statuses += [] if status is None else [status]
                texts = {"file": text[:200].decode(errors="replace"), "code": tail.tobytes().decode()}
                detail = _("el archivo dice «{file}», y comun/messages.py, «{code}»", **texts)
                owners = np.flatnonzero(is_owner)[np.isin(expected, walls[indices]) & scope.rows[is_owner]]
                if len(owners):
                    findings.add(make_rewording(evidence, Witness.LOGS, hop, detail, owners[: len(indices)]))
    return replace(evidence, logs=lines), statuses


def make_rewording(evidence: SuiteSnapshot, witness: Witness, hop: Hop, detail: str, owners: Integers) -> Discrepancy:
    """Return the finding for one reworded line of each of these ledger rows."""
    ids = tuple(map(evidence.rows.ids.text, owners[:MAX_CANDIDATES].tolist()))
    return Discrepancy(Kind.ALTERED, witness, hop, ids, detail, len(owners), is_reworded=True)


def advise_new_files() -> str:
    return _(
        "hay líneas con su hora correcta y otra redacción que la de comun/messages.py. Si cambió ese texto, empiece "
        "archivos nuevos: detenga la suite, mueva logs.txt y call_center_status.txt a otra carpeta, con sus copias "
        "rotadas, y arránquela de nuevo."
    )


def _is_block(numbers: Integers, current_numbers: Integers, total: int) -> bool:
    """Return whether no line with today's text lies among these. A few odd lines among many are edits of the file."""
    if len(numbers) < min(_LEAST_LINES, total / 2):
        return False
    is_among = (current_numbers > numbers[0]) & (current_numbers < numbers[-1])
    return not is_among.any()


def _move_to_template(lines: LogLines, template: int, walls: Integers, numbers: Integers) -> LogLines:
    all_walls = list(lines.walls)
    all_numbers = list(lines.numbers)
    all_walls[template] = np.concatenate((all_walls[template], walls))
    all_numbers[template] = np.concatenate((all_numbers[template], numbers))
    moved = set(numbers.tolist())
    others = [(number, text) for number, text in lines.others if number not in moved]
    return LogLines(tuple(all_walls), tuple(all_numbers), others, lines.count)
