"""The list of verbs in ``manage.py raft --help``: in groups, one line each."""

from __future__ import annotations

from collections.abc import Mapping

GROUPS = {
    "Set up and run": {
        "assess": "list what will not carry over from PostgreSQL",
        "init": "write certificates, environment files and services for the machines",
        "serve": "run this machine: its nodes, web server, workers and backups",
        "node": "run this machine's nodes alone",
        "cert": "create a certificate authority, and certificates",
        "http": "serve the HTTP API",
    },
    "Inspect": {
        "status": "show whether all clusters are healthy, and their details",
        "verify": "compare the content of all members",
        "transactions": "list the transactions that write or wait to write",
        "locks": "list the locks and their holders",
    },
    "Change the members": {
        "add": "add a machine",
        "remove": "remove a machine",
        "transfer": "make another machine the leader",
        "readdress": "give all machines new addresses",
    },
    "Back up and restore": {
        "backup": "take a backup",
        "backups": "list the backups",
        "restore": "go back to a point in time, or rebuild a lost site",
        "rows": "bring back single rows from a point in time",
        "drill": "prove that a restore would work",
        "load": "replace the database with a plain SQLite file",
        "copy": "move all rows from or to PostgreSQL or SQLite",
    },
    "Repair": {
        "end": "roll back a transaction that blocks the others",
        "unlock": "take a lock away from its holder",
        "consumer": "make a consumer of the change feed reload everything",
        "retry": "retry a stuck node's failed log entry now",
        "abort": "abort a request that the reachable members cannot apply",
        "snapshot": "truncate this node's Raft log",
        "recover": "continue from this machine after most machines are lost",
    },
    "Jobs and data": {
        "compatibility": 'make the database agree with OPTIONS["compatibility"]',
        "analyze": "update the query planner's statistics",
        "worker": "run background tasks",
        "only": "run a program on one machine at a time",
        "once": "run a program on one machine, once in each period",
        "keys": "read and write the key-value store",
    },
}


def overview(helps: Mapping[str, str]) -> str:
    """Return the list of the verbs in ``helps``. One that has no line above shows the beginning of its own help."""
    grouped = {verb for lines in GROUPS.values() for verb in lines}
    others = {verb: text.partition(";")[0] for verb, text in helps.items() if verb not in grouped}
    width = max(map(len, helps))
    parts = [
        "\n".join([f"{title}:", *(f"  {verb:<{width}}  {line}" for verb, line in lines.items() if verb in helps)])
        for title, lines in {**GROUPS, "Other": others}.items()
        if lines
    ]
    return "\n\n".join([*parts, "manage.py raft VERB --help describes a verb."])
