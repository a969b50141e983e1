"""Search for a failing seed, repeat its run, and report it."""
