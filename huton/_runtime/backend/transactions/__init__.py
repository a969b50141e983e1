"""The reads and pending writes of a transaction, and the turns that conflicting transactions take."""
