"""Current reads that no lease answers.

- ``visibility`` lets such reads pass the entries that no member has made visible.
- ``pacing`` keeps the fastest member from making a long entry visible early.
- ``slow_reads`` decides whether they are much slower here than on the other members.
"""
