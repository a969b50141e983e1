"""The clients through which the subcommands reach a node."""
