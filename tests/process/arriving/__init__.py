"""An application whose tables the tests of ``raft copy`` alter."""
