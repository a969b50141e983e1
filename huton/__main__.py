"""``python -m huton`` runs the ``huton`` command."""

from __future__ import annotations

import gc


def run() -> None:
    """Run the command as the whole of this process."""
    # Collections of the modules' objects, during the imports and at the exit, would take a quarter of a short command's
    # time. An application that a subcommand imports comes later, so its objects are collected as usual.
    gc.disable()
    from huton.cli import main

    gc.freeze()
    gc.enable()
    main(prog_name="huton")


if __name__ == "__main__":
    run()
