"""The names that PostgreSQL gives the columns of a result that have no AS."""

from __future__ import annotations

from typing import Any, Final

from . import datatypes
from .parser import Tree, split, words

_FIXED: Final = {"CoalesceExpr": "coalesce", "A_ArrayExpr": "array", "RowExpr": "row"}
_SUBQUERIES: Final = {"EXISTS_SUBLINK": "exists", "ARRAY_SUBLINK": "array"}
_WITHOUT_CAST: Final = frozenset(("integer", "numeric", "text", "boolean", "other"))
"""The kinds of parameters that psycopg writes without a cast. A cast names a column after its type."""


def label_of(target: Tree, field: Any = datatypes.UNTYPED) -> str:
    """Return the name of an item of a SELECT list, whose value has the type of the field."""
    return str(target.get("name") or _name(target["val"]) or _last_resort(target["val"], field))


def _name(tree: Tree) -> str | None:
    """Return the name that a column, a function or the like passes on through casts and CASE."""
    kind, parts = split(tree)
    match kind:
        case "ColumnRef":
            return words(parts["fields"])[-1]
        case "FuncCall":
            return words(parts["funcname"])[-1]
        case "TypeCast" | "CollateClause" | "A_Indirection":
            return _name(parts["arg"])
        case "CaseExpr":
            return _name(parts["defresult"]) if "defresult" in parts else None
        case "SubLink":
            return _of_subquery(parts)
    return _of_keyword(kind, parts)


def _of_keyword(kind: str, parts: Tree) -> str | None:
    if kind in {"MinMaxExpr", "SQLValueFunction"}:
        return str(parts["op"]).partition("_")[2].lower()  # IS_GREATEST, SVFOP_CURRENT_DATE
    return "nullif" if parts.get("kind") == "AEXPR_NULLIF" else _FIXED.get(kind)


def _of_subquery(link: Tree) -> str | None:
    if link["subLinkType"] != "EXPR_SUBLINK":
        return _SUBQUERIES.get(link["subLinkType"])
    select = link["subselect"]["SelectStmt"]
    while "larg" in select:
        select = select["larg"]
    return label_of(select["targetList"][0]["ResTarget"]) if "targetList" in select else "column1"


def _last_resort(tree: Tree, field: Any) -> str:
    kind, parts = split(tree)
    if kind == "ParamRef" and datatypes.kind_of_field(field) not in _WITHOUT_CAST:
        return datatypes.name_of_type(field).removesuffix("[]").partition(":")[0]
    if kind == "TypeCast":
        return words(parts["typeName"]["names"])[-1]
    if kind in {"CollateClause", "A_Indirection"}:
        return _last_resort(parts["arg"], field)
    return "case" if kind == "CaseExpr" else "?column?"
