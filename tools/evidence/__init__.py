"""Write the page on evidence and maturity from the recorded results of the checks: ``nox -s evidence``."""
