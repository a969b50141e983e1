"""What operators read and change of the runs of tasks. ``huton._runtime.runs`` defines their records."""
