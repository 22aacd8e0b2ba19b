"""The analysis of a statement before replication: whether the statement is allowed, and how it must run.

- ``classify`` determines the kind of a statement, and refuses the kinds that cannot be replicated.
- ``judgement`` says whether a statement may run, and what it can reach. ``dialect`` has the rules for that.
- ``compiling`` asks SQLite what a statement would do, and ``collisions`` reads how a write handles duplicates.
- ``create_table`` reads the columns and constraints of a table from its SQL.
- ``definitions`` refuses definitions that name an unknown function or module, or one of the node's own tables.
- ``pragmas`` has the rule for each pragma, and sets the pragmas that travel with a transaction.
- ``direct_writes`` decides which writes may enter the log without a dry run.
- ``table_keys`` describes the keys of a table, and ``selects`` finds the tables of a SELECT ... FOR UPDATE.
- ``expressions`` finds function calls that are too expensive for a direct write.
- ``narrowing`` restricts a statement to the rows with given keys.
"""
