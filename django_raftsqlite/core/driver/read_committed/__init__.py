"""Transactions at the isolation level READ COMMITTED, whose statements each see the newest state.

- ``transaction`` decides where each statement runs.
- ``on_view`` runs statements on private views, and ``under_lease`` on the speculative connection.
- ``writing`` has what both of those work on.
"""
