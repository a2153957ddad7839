name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    name: Python ${{ matrix.python }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        id: python
        with:
          python-version: ${{ matrix.python }}
      # The steps that need a browser, a container or another program run on one version only.
      - if: matrix.python == '3.12'
        run: .ci/run --no-skips --one-python
        env:
          PYTHON: ${{ steps.python.outputs.python-path }}
      - if: matrix.python != '3.12'
        run: make check && make test
        env:
          PYTHON: ${{ steps.python.outputs.python-path }}
          HYPOTHESIS_PROFILE: ci
