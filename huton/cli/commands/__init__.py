"""The subcommands of ``huton``."""
