"""Alias of ``huton.cli.demo``, so that benchmarks and upgrade tests start every huton version the same way."""

import runpy

if __name__ == "__main__":
    runpy.run_module("huton.cli.demo", run_name="__main__", alter_sys=True)
