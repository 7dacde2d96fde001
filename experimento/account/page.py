"""An account as a page that needs no network: the path as a picture, and where each request ended."""

from experimento.account import told
from experimento.account.accounting import Account
from experimento.account.hops import Path as Way
from experimento.account.picture import HIGH, WIDE, draw
from experimento.judgement.report_html import make_environment

_NAMED = 200  # ids of a place on the page; account.json has them all


def as_page(account: Account, way: Way) -> str:
    """Return the page."""
    return (
        make_environment()
        .get_template("account.html")
        .render(
            name="account",
            headline=told.headline(account),
            state=told.VERDICTS[told.exit_of(account)],
            counted=told.counted(account),
            notes=told.notes(account),
            picture=draw(way),
            wide=WIDE,
            high=HIGH,
            titles=told.titles(),
            rows=[told.row(hop) for hop in way.hops],
            troubles=[
                (told.said(fate, sum(len(ids) for _text, ids in places)), places)
                for fate, places in told.troubles(account)
            ],
            named=_NAMED,
        )
    )
