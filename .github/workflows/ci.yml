# Tests every change, and runs the searches each night.
# A tag or a manual run also builds the release files as artifacts. Nothing is published.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    if: github.event_name != 'schedule'
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests take the earlier releases from the history.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install nox
      - if: runner.os != 'Windows'
        run: nox
      - if: runner.os == 'Windows'
        run: nox -s windows

  searches:
    if: github.event_name == 'schedule'
    runs-on: ubuntu-latest
    container: # .ci/install needs Debian and root.
      image: python:3.15-bookworm
      options: --init
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/nightly --minutes 300
      - if: always()
        run: mkdir -p build/nightly && git diff -- .ci > build/nightly/results.patch
      - if: always()
        uses: actions/upload-artifact@v5
        with:
          name: searches
          path: build/nightly/

  distributions:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    needs: test
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install nox
      - run: nox -s build -- distributions
      - run: nox -s build -- installs
      - run: docker build --tag huton . && docker run --rm huton demo --once
      - uses: actions/upload-artifact@v5
        with:
          name: dist
          path: dist/

  wheels:
    needs: distributions
    strategy:
      matrix:
        os: [ubuntu-latest, ubuntu-24.04-arm, macos-latest]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: pip install cibuildwheel
      - run: cibuildwheel --output-dir dist
      - uses: actions/upload-artifact@v5
        with:
          name: wheels-${{ matrix.os }}
          path: dist/
