"""``python -m tests.versions [ARGUMENTS OF PYTEST]``: run the named tests, or all unit tests, with each pair.

A pair is a release of APSW and a release of Django.
"""

from __future__ import annotations

import sys

from tests.django_suite.environment import Missing, NoInterpreter

from .pairs import NEWEST, OLDEST, run_tests


def main() -> int:
    status = 0
    for pair in (OLDEST, NEWEST):
        print(f"With {pair}", flush=True)
        try:
            status = run_tests(pair, sys.argv[1:] or ["tests/unit", "--numprocesses", "2"]) or status
        except NoInterpreter as missing:
            print(f"left out: {missing}", flush=True)
        except Missing as missing:
            sys.exit(str(missing))
    return status


if __name__ == "__main__":
    sys.exit(main())
