"""Pickles of version 0.3 name these classes by this module."""

from huton.backend.monitoring.metrics import ClientMetrics, Histogram, Metrics

__all__ = ["ClientMetrics", "Histogram", "Metrics"]
