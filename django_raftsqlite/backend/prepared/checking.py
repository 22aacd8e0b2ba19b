"""Compares each use of a template with a full compilation. This package's own tests switch that on."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any, Final

from .templates import Result, Sql

VARIABLE: Final = "RAFTSQLITE_CHECK_TEMPLATES"
IS_ON: Final = bool(os.environ.get(VARIABLE))


def compare(compiler: Any, prepared: Sql, result: Result | None, write: Callable[[], Sql]) -> None:
    """Raise AssertionError if a template's statement (``prepared``) or ``result`` differs from a full compilation's.

    ``write`` compiles the query in full. Parameters may differ if two full compilations differ in them too.
    """
    full = write()
    _require_equal("SQL", prepared[0], full[0])
    if _typed(prepared[1]) != _typed(full[1]) and _typed(write()[1]) == _typed(
        full[1]
    ):  # a field may add random bytes
        _require_equal("parameters", _typed(prepared[1]), _typed(full[1]))
    if result is None:
        return
    _require_equal("columns", _columns(result), _columns(compiler))
    _require_equal("models", _models(result.klass_info), _models(compiler.klass_info))
    if result.converters is not None:
        found = compiler.get_converters([node for node, _, _ in compiler.select[: compiler.col_count]])
        expected = [(place, _name(each)) for place, (functions, _) in found.items() for each in functions]
        _require_equal(
            "converters", [(each.place, each.name or _name(each.function)) for each in result.converters], expected
        )


def _require_equal(what: str, of_template: object, of_full: object) -> None:
    if of_template != of_full:
        raise AssertionError(f"A template has other {what} than the full compilation:\n{of_template}\n{of_full}")


def _typed(params: Any) -> list[tuple[type, Any]]:
    return [(type(each), each) for each in params]


def _name(function: Any) -> str:
    return str(getattr(getattr(function, "func", function), "__name__", ""))


def _columns(result: Any) -> object:
    columns = [(type(node), id(getattr(node, "target", None)), sql, alias) for node, (sql, _), alias in result.select]
    return columns, result.annotation_col_map, result.col_count, result.has_extra_select


def _models(info: Any) -> object:
    return info and (info["model"], info["select_fields"], list(map(_models, info.get("related_klass_infos", ()))))
