name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
        python: ["3.14", "3.15"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    env:
      CI: "false" # otherwise a test that needs root or a missing program fails instead of being skipped
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install -e ".[test]"
        env:
          PIP_CONSTRAINT: .ci/constraints.txt
          PIP_BUILD_CONSTRAINT: .ci/constraints.txt
      - name: Demo
        run: python -m examples.flights
      - name: Unit tests, contract suite, worker pools and examples
        run: python -m pytest -q -n auto --any-cost tests/unit tests/integration/contract tests/integration/workers tests/integration/examples/test_examples.py tests/integration/network/client/test_abandoned_clients.py
      - name: Kills, retention and clients
        if: ${{ !cancelled() }}
        run: python -m pytest -q -n auto --full tests/integration/platforms

  lint:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.14"
      - run: python -m pip install -e ".[dev]"
        env:
          PIP_CONSTRAINT: .ci/constraints.txt
          PIP_BUILD_CONSTRAINT: .ci/constraints.txt
      - run: ruff check . && ruff format --check .
      - run: for platform in linux darwin win32; do mypy --platform "$platform"; done

  project:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    env:
      PIP_CONSTRAINT: ${{ github.workspace }}/.ci/constraints.txt # the packaging tests run pip too
      PIP_BUILD_CONSTRAINT: ${{ github.workspace }}/.ci/constraints.txt
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: "3.14"
      - name: Programs that the guides use
        run: sudo apt-get update && sudo apt-get install -y --no-install-recommends etcd-server kcat
      - run: python -m venv .venv && .venv/bin/python -m pip install -e ".[dev]"
      - name: Import rules, public names, packaging and the documentation's examples
        run: .venv/bin/python -m pytest -q -n auto --any-cost --dist loadgroup tests/project

  distributions:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - run: pipx run build==1.6.1
      - uses: actions/upload-artifact@b7c566a772e6b6bfb58ed0dc250532a479d7789f # v6.0.0
        with:
          name: dist
          path: dist/*
          if-no-files-found: error
