name: The rest

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  rest:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        # Our own tests, and then the whole suites of other projects.
        parts:
          - ""
          - django-suite 'django-suite SETUP=postgresql' 'django-suite DJANGO=5.2' postgres-tests versions
          - third-party django-redis http-clients schemas oscar wagtail-trip search-answers
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          # The last one becomes python3. Django 6 needs 3.12, and tests/versions runs on the two newest Pythons.
          python-version: |
            3.15
            3.14
            3.12
            3.11
      # The Debian hosts of `make real-deploy` need Debian's keys, and wheels for Python 3.11.
      - run: sudo apt-get update && sudo apt-get install --yes debian-archive-keyring
      - run: sudo env "PATH=$PATH" PYTHON=python3.11 .ci/rest ${{ matrix.parts }}
