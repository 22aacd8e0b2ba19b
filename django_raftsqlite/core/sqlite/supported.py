"""The releases of APSW that this release was tested with, and the opcodes of their SQLites.

A write is judged by the program that SQLite compiles for it. An unknown opcode could do what the judgement misses,
such as to call a function or to open a table in a new way.
"""

from __future__ import annotations

from typing import Final

import apsw

from ..exceptions import NotSupportedError

APSW_FROM: Final = (3, 54, 1)
APSW_BELOW: Final = (3, 56)

_OPCODES: Final = """
    Abortable Add AddImm Affinity AggFinal AggInverse AggStep AggStep1 AggValue And AutoCommit BeginSubrtn BitAnd
    BitNot BitOr Blob Cast Checkpoint Clear Close ClrSubtype CollSeq Column ColumnsUsed Compare Concat Copy Count
    CreateBtree CursorHint CursorLock CursorUnlock DbLock DecrJumpZero DeferredSeek Delete Destroy Divide DropIndex
    DropTable DropTrigger ElseEq EndCoroutine Eq Expire Explain Filter FilterAdd FinishSeek FkCheck FkCounter
    FkIfZero Found Function Ge GetSubtype Gosub Goto Gt Halt HaltIfNull IFindKey IdxDelete IdxGE IdxGT IdxInsert
    IdxLE IdxLT IdxRowid If IfEmpty IfNoHope IfNot IfNotZero IfNullRow IfPos IfSizeBetween IncrVacuum Init
    InitCoroutine Insert Int64 IntCopy Integer IntegrityCk IsNull IsTrue IsType JournalMode Jump Last Le
    LoadAnalysis Lt MakeRecord MaxPgcnt MemMax Move Multiply MustBeInt Ne NewRowid Next NoConflict NoWriter Noop Not
    NotExists NotFound NotNull Null NullRow Offset OffsetLimit Once OpenAutoindex OpenDup OpenEphemeral OpenPseudo
    OpenRead OpenWrite Or Pagecount Param ParseSchema Permutation Prev Program PureFunc ReadCookie Real RealAffinity
    ReleaseReg Remainder ReopenIdx ResetCount ResetSorter ResultRow Return Rewind RowCell RowData RowSetAdd
    RowSetRead RowSetTest Rowid SCopy Savepoint SeekEnd SeekGE SeekGT SeekHit SeekLE SeekLT SeekRowid SeekScan
    Sequence SequenceTest SetCookie SetSubtype ShiftLeft ShiftRight SoftNull Sort SorterCompare SorterData
    SorterInsert SorterNext SorterOpen SorterSort SqlExec Stale String String8 Subtract TableLock Trace Transaction
    TypeCheck VBegin VCheck VColumn VCreate VDestroy VFilter VInitIn VNext VOpen VRename VUpdate Vacuum Variable
    Yield ZeroOrNull
"""
OPCODES: Final = frozenset(_OPCODES.split())


def install_advice() -> str:
    """Return the sentence that tells how to get a supported APSW."""
    oldest, limit = (".".join(map(str, bound)) for bound in (APSW_FROM, APSW_BELOW))
    return f'Run pip install "apsw>={oldest},<{limit}".'


def require_supported_apsw() -> None:
    """Raise NotSupportedError if APSW is outside the range, as after an install that ignored our requirements."""
    version = apsw.apsw_version()
    if not APSW_FROM <= tuple(map(int, version.split(".")[:3])) < APSW_BELOW:
        raise NotSupportedError(f"This release of django-raftsqlite cannot use apsw {version}. {install_advice()}")
