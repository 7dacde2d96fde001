"""The commands. Add one as a module here, and register it in `experimento/__main__.py`.

A command's module declares its options, and imports no slow library at its top: `--help` and a usage error need none.
Its function imports the work. Work of many functions has its own module, as `up_suite.py` is to `up.py`.
"""
