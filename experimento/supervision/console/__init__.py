"""What `up` shows and logs. The supervisor talks to `console.Console`, so start reading there.

`lines` splits each process's output, `log_file` stores it, and `answer_echo` picks the answers to repeat. `terminal`
draws messages above the live `table`. All writing goes through `background_writer`. `problem_notices` decides
when to mention an error.
"""
