"""How checks observe a run: their hooks, the engine that calls them, and what the hooks receive."""
