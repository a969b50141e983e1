"""``python -m huton`` runs the ``huton`` command."""

from __future__ import annotations

from huton.cli import main

if __name__ == "__main__":
    main(prog_name="huton")
