"""Wait for changes, messages, elements and jobs."""
