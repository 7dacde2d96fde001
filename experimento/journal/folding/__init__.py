"""Account for large journals in bounded memory, by judging one request of each shape (decision 0035).

`columns` turns lines into arrays, `lines` keeps them in temporary files, `shapes` finds the requests that differ only
in their ids, times and processes, `index` rebuilds the tasks of the others, and `account.sampling` hands the rules
a sample. No module here decides an outcome.
"""
