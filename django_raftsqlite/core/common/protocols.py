"""The versions of the protocol that this release speaks with other members.

Version 11 is that of 0.11.0, the only release from which a running cluster upgrades. Version 12 differs only in the
SQL functions that writes may call. ``core/node/protocol.py`` decides which version a cluster uses. Stored logs may
hold older ones, and ``core/sqlite/rules.py`` has the rules of all.
"""

OLDEST = 11
"""The oldest protocol version under which this release writes."""
NEWEST = 12
"""The newest protocol version that this release speaks."""

NEW_PREFIX = "pg3_"
"""The beginning of the names of the SQL functions and collations that a member has only if it speaks ``NEWEST``."""
