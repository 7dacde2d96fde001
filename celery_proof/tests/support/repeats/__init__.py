"""Generate task bodies, run each twice on a real database, and set the proof's verdict beside the truth.

`cases` composes a body from the snippets in `steps/`. `trial` runs it in `app`, through one of the `on_*` modules.
`database` owns the tables of `schema`, and `dump` reads the truth from them without any code of the product.
"""
