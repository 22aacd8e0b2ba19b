"""Current reads that no lease answers.

- ``visibility`` lets such reads pass the entries that no member has made visible.
- ``slow_reads`` decides whether they are much slower here than on the other members.
"""
