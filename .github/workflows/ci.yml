name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [quick, 1/4, 2/4, 3/4, 4/4]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          # The last one becomes python3. Django 6 needs 3.12, and tests/versions runs on the newest Python.
          python-version: |
            3.15
            3.12
            3.11
      # Without root, the script installs no servers, and the tests with namespaces and small disks are skipped.
      - run: sudo env "PATH=$PATH" .ci/run ${{ matrix.part }}
