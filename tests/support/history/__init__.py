"""Histories of concurrent operations, and checkers that find results that no correct database could have returned.

:mod:`.lists` follows Elle (Kingsbury and Alvaro, VLDB 2020): append-only lists of unique values reveal the order in
which transactions took effect. :mod:`.bank` checks a workload of transfers whose total balance is constant.
"""

from __future__ import annotations

from .bank import check_bank
from .lists import EDGE_KINDS, check_lists
from .record import Anomaly, Append, Audit, Operation, Outcome, Read, Recorder, Step, Transfer, load, report

__all__ = [
    "EDGE_KINDS",
    "Anomaly",
    "Append",
    "Audit",
    "Operation",
    "Outcome",
    "Read",
    "Recorder",
    "Step",
    "Transfer",
    "check_bank",
    "check_lists",
    "load",
    "report",
]
