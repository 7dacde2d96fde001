import pytest

from experimento.supervision.dead_letter_notices import NewestLetter, Notices

STARTED = 1_000.0


def letter(at: float, total: int, reason: str = "roto") -> NewestLetter:
    return NewestLetter(at, "platform", "saludar", reason, total)


@pytest.mark.parametrize(
    ("polls", "announced"),
    [
        ([None, letter(1_001, 1), letter(1_001, 1)], [1]),  # once
        ([letter(1_001, 1)], [0]),  # it came before the first poll
        ([letter(900, 3), letter(900, 3)], []),  # left by an earlier run
        ([letter(900, 3), letter(800, 2), None], []),  # they are being replayed
        ([letter(900, 3), letter(900, 2)], []),  # an older one is dropped
        ([letter(900, 10_000), letter(1_001, 10_000)], [1]),  # the list is full
        ([letter(900, 3), letter(500, 4)], [1]),  # from a worker whose clock is behind
    ],
)
def test_only_new_letters_are_announced(polls: list[NewestLetter | None], announced: list[int]) -> None:
    notices = Notices(STARTED, interval=0)
    assert [now for now, newest in enumerate(polls) if notices.poll(newest, now)] == announced


def test_a_flood_gives_one_notice_an_interval_and_its_end_is_announced_too() -> None:
    notices = Notices(STARTED)
    texts = {now: notices.poll(letter(STARTED + min(now, 14), 1 + min(now, 14)), now) for now in range(60)}
    assert [now for now, text in texts.items() if text] == [0, 10, 20]
    assert "En total hay 15." in texts[20]


def test_a_reason_cannot_control_the_terminal() -> None:
    assert "(cola platform, tarea saludar): \\x1b[2J\\nx\n" in Notices(STARTED).poll(letter(1_001, 1, "\x1b[2J\nx"), 0)
