"""Long waits between writers.

- ``patience`` lets a write wait for other writers beyond its timeout.
- ``warning`` logs the transaction or statement for which they waited.
"""
