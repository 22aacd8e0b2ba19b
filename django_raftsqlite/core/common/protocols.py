"""The versions of the protocol that this release speaks with other members.

Version 10 is that of 0.10.0, the only release from which a running cluster upgrades. Version 11 differs only in how
entries are applied. ``core/node/protocol.py`` decides which version a cluster uses. Stored logs may hold older ones,
and ``core/sqlite/rules.py`` has the rules of all.
"""

OLDEST = 10
"""The oldest protocol version under which this release writes."""
NEWEST = 11
"""The newest protocol version that this release speaks."""
