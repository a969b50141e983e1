"""Opening a data directory: normal startup, repair, and forcing a new cluster."""
