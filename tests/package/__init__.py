"""A test that uses the output of ``python -m build`` as a user would.

Run ``python -m tests.package dist``, or ``make package``.
"""
