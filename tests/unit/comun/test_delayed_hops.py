"""Which hops the log is told of before their check has ended."""

from queue import Queue
from threading import Barrier

from comun.checks import Check
from comun.messages import Hop
from comun.messaging.delayed_hops import DelayedHops


def test_each_hop_waits_a_whole_turn_and_is_told_with_its_like_unless_its_check_has_ended() -> None:
    told: Queue[object] = Queue()
    waiting, in_flight = Barrier(2, timeout=20), {"a", "b", "c", "d"}
    a, b, c, d = (Check(name, None, (1, 2)) for name in "abcd")
    hops = DelayedHops(
        lambda checks, hop: told.put((checks, hop)),
        lambda ids: [each for each in ids if each in in_flight],
        lambda _: (waiting.wait(), waiting.wait()),  # as the wait begins, and as it ends
    )
    hops.made([a], Hop.RELAYED)
    waiting.wait()
    hops.made([b, c], Hop.RELAYED)
    hops.made([a], Hop.RETURNED)
    hops.made([d], Hop.RELAYED)
    waiting.wait()
    assert told.get(timeout=20) == ([a], Hop.RELAYED)
    waiting.wait()
    in_flight -= {"a", "b"}
    hops._loop.stop()
    waiting.wait()
    hops._loop._thread.join(20)
    assert list(told.queue) == [([c, d], Hop.RELAYED)]
