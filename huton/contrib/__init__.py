"""Integrations with other frameworks. They use only huton's public API, and import their framework on first use."""
