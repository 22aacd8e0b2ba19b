"""The rules for waits between writers.

- ``modes`` states each transaction mode's policy.
- ``patience`` lets a write wait for other writers beyond its timeout.
- ``warning`` logs the transaction or statement for which they waited.
"""
