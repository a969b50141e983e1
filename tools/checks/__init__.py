"""Run the checks that ``noxfile.py`` lists, for the scripts in ``.ci/``. See tools/README.md."""
