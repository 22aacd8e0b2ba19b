"""Histories of concurrent operations, and checkers that find results that no correct database could have returned.

:mod:`.lists` follows Elle (Kingsbury and Alvaro, VLDB 2020): append-only lists of unique values reveal the order in
which transactions took effect. :mod:`.bank` checks a workload of transfers whose total balance is constant.
:mod:`.registers` checks keys that hold one value, as those of a cache do.
"""

from __future__ import annotations

from .bank import check_bank
from .lists import EDGE_KINDS, check_lists
from .record import (
    PRESENT,
    Anomaly,
    Append,
    Audit,
    Get,
    Operation,
    Outcome,
    Put,
    Read,
    Recorder,
    Step,
    Transfer,
    load,
    report,
)
from .registers import check_registers

__all__ = [
    "EDGE_KINDS",
    "PRESENT",
    "Anomaly",
    "Append",
    "Audit",
    "Get",
    "Operation",
    "Outcome",
    "Put",
    "Read",
    "Recorder",
    "Step",
    "Transfer",
    "check_bank",
    "check_lists",
    "check_registers",
    "load",
    "report",
]
