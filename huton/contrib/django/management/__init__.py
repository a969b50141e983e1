"""Management commands of the application ``huton.contrib.django``."""
