"""Harnesses that run two versions of the code on the same input, and compare the versions after each step.

In ``applying``, both versions apply one committed log. In ``members``, both act as one member of a Raft cluster. The
second version is either a class of this checkout, or the same class of another checkout, which ``checkout`` loads
into the same process:

    git worktree add ../before main
    python -m tests.lockstep ../before --seeds 100
"""
