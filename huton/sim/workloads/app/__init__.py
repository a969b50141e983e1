"""The app workload: clients call every method of the Python API, and a reference model predicts each result.

``model`` has the reference model, ``commands`` the effect of each log command on it, ``arguments`` the random
arguments, ``history`` the model's state at each revision, and ``client`` the clients. ``huton/sim/checks/app.py`` feeds
the applied commands to the history.
"""
