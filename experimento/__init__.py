"""The experiment tools: start the suite, generate load, inject faults, reconcile requests and judge the results."""
