"""Render an account as a self-contained HTML page with the task graph and the request outcomes."""

from experimento.account import render
from experimento.account.accounting import Account
from experimento.account.diagram import HIGH, WIDE, draw
from experimento.account.hops import Path as Way
from experimento.reports.html import make_environment

_NAMED = 200  # ids listed per cause; account.json has them all


def as_page(account: Account, way: Way) -> str:
    """Return the HTML report."""
    return (
        make_environment()
        .get_template("account.html")
        .render(
            name="account",
            headline=render.headline(account),
            state=render.VERDICTS[render.exit_of(account)],
            counted=render.counted(account),
            notes=render.notes(account),
            findings=render.findings(account),
            application=render.application(account),
            picture=draw(way),
            wide=WIDE,
            high=HIGH,
            titles=render.titles(),
            rows=[render.row(hop) for hop in way.hops],
            troubles=[
                (render.said(fate, sum(len(ids) for _text, ids in places)), places)
                for fate, places in render.troubles(account)
            ],
            named=_NAMED,
        )
    )
