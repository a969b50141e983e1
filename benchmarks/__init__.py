"""The benchmarks of docs/reference/performance.md. Run ``python -m benchmarks NAME`` in the root of a checkout."""
