"""The threads, event loops, clocks and modules of a simulated process."""
