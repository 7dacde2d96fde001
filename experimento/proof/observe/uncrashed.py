"""The former place of `judge.uncrashed`."""

from experimento.proof.judge.uncrashed import UncrashedRequest, UncrashedRequests, blame_on_proof

__all__ = ["UncrashedRequest", "UncrashedRequests", "blame_on_proof"]
