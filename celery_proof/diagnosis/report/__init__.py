"""Put a diagnosis into words. This is the last step: the proof has judged each trial, and `ranking` groups the harms.

`render` builds one document from the other modules' parts, and `experimento.output` writes it in each format.

The texts in `_()` are Spanish, so docstrings quote the English that a function produces. To trace any other sentence,
find it in `comun/i18n/locale/en/LC_MESSAGES/suite.po`, and search the code for the first words of its `msgid`.

| in the report                                               | module                                 |
| ----------------------------------------------------------- | -------------------------------------- |
| "High severity": a line for each high finding               | `summary`, with `fixes`                |
| "2 high findings", "12 crashes in 3 tasks"                  | `headline`                             |
| "Fixed: …", "New: …"                                        | `news`                                 |
| a finding's title, "Triggers", "Severity" and "Remedy"      | `findings_text`                        |
| "`charge` calls … A retry follows. So …"                    | `story`                                |
| "An effect happens twice in 3 crashes", a finding's bullets | `finding_facts`                        |
| the tables of crashes and overlaps; the page's drawing      | `crash_table`; `request_drawing`       |
| the table of errors                                         | `error_text`                           |
| "Each risk in detail", "Limits of these settings"           | `risk_details`                         |
| "What to change", "Not examined"                            | `render`, with `patch_text`'s texts    |
| "Assumptions", "Accepted outcomes"                          | `assumptions`, `acceptance_text`       |
| the trials that remain; "What the proof left behind"        | `task_coverage`; `damaged_requests`    |
| "Next step"                                                 | `render`                               |
| JUnit's test cases                                          | `junit_cases`                          |

The titles of causes and the texts of remedies are in `experimento.causes`. Effects and outcomes are named in
`celery_proof.proof.wording`. `celery_proof.diagnosis.ranking` defines *risk*, *verdict*, *finding* and *gap*.
"""
