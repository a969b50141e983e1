"""Redis commands, one module per command group."""
