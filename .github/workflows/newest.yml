# Runs the demo and the tests with the newest versions that pyproject.toml allows, which are those that users get.
# CONTRIBUTING.md says what to do with the result.
name: newest

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    runs-on: ubuntu-latest
    timeout-minutes: 90
    env:
      CI: "false" # otherwise a test that needs root or a missing program fails instead of being skipped
    steps:
      - uses: actions/checkout@d23441a48e516b6c34aea4fa41551a30e30af803 # v6.1.0
      - uses: actions/setup-python@ece7cb06caefa5fff74198d8649806c4678c61a1 # v6.3.0
        with:
          python-version: ${{ matrix.python }}
      - name: Upgrade the pins, and show what has changed
        run: |
          python -m pip install uv
          .ci/pin --upgrade
          git diff --unified=0 .ci/constraints.txt
      - run: python dev.py demo
      - run: .venv/bin/uv pip install -p .venv --constraint .ci/constraints.txt -e ".[dev]"
      - name: Unit tests and integrations
        run: .venv/bin/python -m pytest -q -n auto --any-cost tests/unit tests/integration/contrib
      - name: Lint and types
        if: ${{ !cancelled() && matrix.python == '3.14' }}
        run: .venv/bin/ruff check . && .venv/bin/ruff format --check . && .venv/bin/mypy
