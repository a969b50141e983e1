"""The storage interface, the overlay, and the implementation in memory."""
