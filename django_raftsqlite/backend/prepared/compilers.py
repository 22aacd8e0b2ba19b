"""Mixins that let a compiler take a query's SQL from a template, instead of compiling the query in full."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain
from typing import Any

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db.models.sql import DeleteQuery, InsertQuery, Query, UpdateQuery
from django.db.models.sql.constants import GET_ITERATOR_CHUNK_SIZE, MULTI

from . import checking
from .patches import watch_for
from .recording import Recording, refuse_own_placeholders, with_known_constants
from .shapes import Converted, Shape, Slot, Unlisted
from .templates import Result, Sql, Template, entries, row_converter


class Preparing:
    """The part that all compilers share. It comes first among their bases.

    A template is used only while the compiler executes its query. Any other caller of ``as_sql()`` gets a full
    compilation, since that caller may also read the joins that compiling adds to the query.

    A setup's compiler adds these methods:

    - ``options`` returns what the SQL depends on besides the query, such as the alias's collation.
    - ``kind_of_field`` names the type of a column, such as "integer".
    - ``converting`` calls a function under the setup's rules for values.
    - ``finished`` makes a statement of a template's SQL and the converted values.
    """

    query: Any
    connection: Any
    options: Callable[[], object]
    converting: Callable[..., Any]
    finished: Callable[[str, Sequence[Any]], Sql]

    listed_query: type = Query
    """The class of query that may use a template. A subclass of it may not."""
    is_recording = False
    """True while a ``Recording`` compiles the query to make a template."""
    # True while the compiler executes its query. Always false in a library's subclass, which so gets no template.
    _is_running = False
    # The columns of the SELECT, if its last SQL came from a template.
    _result: Result | None = None

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        return self._running(super().execute_sql, *args, **kwargs)  # type: ignore[misc]

    def _running(self, execute: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        try:
            self._is_running = type(self).__module__.startswith("django_raftsqlite.")  # and is no library's subclass
            return execute(*args, **kwargs)
        finally:
            self._is_running = False

    def _prepared(self, write: Callable[[], Sql]) -> Sql:
        """Return the statement that ``write`` would compile in full."""
        self._result = None
        if not self._is_running or type(self.query) is not self.listed_query:
            return write()
        connection = self.connection
        classes: tuple[type, type] = type(self), type(connection.ops)
        if watch_for(*classes).is_patched():
            return write()
        operations = type(connection.ops), len(vars(connection.ops))
        shape = Shape(self, type(self), connection.alias, operations, self.options())
        try:
            self.converting(self._fill, shape)
        except (Unlisted, EmptyResultSet, FullResultSet):
            return write()
        limits = self._limits()
        if (template := self._template_of(shape, write, limits)) is None:
            return write()
        sql = f"{template.sql} {limits}{template.ending}" if limits else template.sql
        statement = self.finished(sql, list(map(shape.values.__getitem__, template.places)))
        if checking.IS_ON:
            checking.compare(self, statement, template.result, write)
        self._result = template.result
        return statement

    def _template_of(self, shape: Shape, write: Callable[[], Sql], limits: str) -> Template | None:
        """Return the shape's template, or None if it can have none. Record a new or outdated shape first."""
        key = tuple(shape.key)
        entry = entries.get(key)
        if entry is None or not entry.models.are_unchanged():
            entry = Recording(self, shape).entry(partial(self._with_slots, shape, write), limits)
            entries.put(key, entry, 10 * len(key) + len(entry.template.sql if entry.template else ""))
        return entry.template

    def _fill(self, shape: Shape) -> None:
        """Add the query's parts to a shape. Raise Unlisted if a part cannot be in a template."""
        raise NotImplementedError

    def _with_slots(self, _shape: Shape, write: Callable[[], Sql]) -> Sql:
        """Compile the query for a recording. INSERT and UPDATE first replace the fields' new values by slots."""
        return write()

    def _limits(self) -> str:
        return ""


class PreparingSelect(Preparing):
    """The part of the compiler of SELECT."""

    col_count: Any

    def as_sql(self, with_limits: bool = True, with_col_aliases: bool = False) -> Any:
        write = partial(super().as_sql, with_limits, with_col_aliases)  # type: ignore[misc]
        if with_col_aliases or not with_limits:
            return write()
        statement = self._prepared(write)
        if self._result is not None:
            self.select, self.klass_info, self.annotation_col_map, self.col_count, self.has_extra_select, _ = (
                self._result
            )
        return statement

    def _fill(self, shape: Shape) -> None:
        shape.add_result(self.query)
        shape.add_rows(self.query)

    def _limits(self) -> str:
        query = self.query
        return str(self.connection.ops.limit_offset_sql(query.low_mark, query.high_mark)) if query.is_sliced else ""

    def results_iter(
        self,
        results: Any = None,
        tuple_expected: bool = False,
        chunked_fetch: bool = False,
        chunk_size: int = GET_ITERATOR_CHUNK_SIZE,
    ) -> Iterator[Any]:
        if results is None:
            results = self.execute_sql(MULTI, chunked_fetch=chunked_fetch, chunk_size=chunk_size)
        if self._result is None or (converters := self._result.converters) is None:
            return super().results_iter(results, tuple_expected)  # type: ignore[misc,no-any-return]
        rows: Iterator[Any] = chain.from_iterable(results)
        if converters:
            rows = map(row_converter(converters, self.connection), rows)
        return map(tuple, rows) if tuple_expected else rows


class PreparingDelete(Preparing):
    """The part of the compiler of DELETE."""

    listed_query: type = DeleteQuery

    def as_sql(self, *_: Any, **__: Any) -> Any:
        return self._prepared(super().as_sql)  # type: ignore[misc]

    def _fill(self, shape: Shape) -> None:
        if self.query.count_active_tables() > 1 or self.query.annotations:  # Django would write a subquery
            raise Unlisted
        shape.add_rows(self.query)


class PreparingUpdate(Preparing):
    """The part of the compiler of UPDATE. The setup's ``to_store`` converts and checks a field's new value."""

    listed_query: type = UpdateQuery
    to_store: Callable[[Any, Any], Any]
    _converted: dict[int, tuple[int, Any]]
    """The new values that ``to_store`` has converted.

    The key is the index in ``query.values``. The value is the index in ``Shape.values``, and the converted value.
    """

    def execute_returning_sql(self, *args: Any, **kwargs: Any) -> Any:
        """Run an UPDATE with RETURNING. Django has this method since 6.0."""
        return self._running(super().execute_returning_sql, *args, **kwargs)  # type: ignore[misc]

    def as_sql(self, *_: Any, **__: Any) -> Any:
        self._converted = {}
        return self._prepared(partial(self._with_values, super().as_sql))  # type: ignore[misc]

    def _with_values(self, write: Callable[[], Sql]) -> Sql:
        """Compile the query in full, reusing the values that :meth:`_fill` has converted.

        A field must not convert a value twice, since a conversion may use up an iterator, or issue a warning.
        """
        given = self.query.values
        if not self._converted:
            return write()
        try:
            self.query.values = [
                (field, model, Converted(self._converted[place][1]) if place in self._converted else value)
                for place, (field, model, value) in enumerate(given)
            ]
            return write()
        finally:
            self.query.values = given

    def _fill(self, shape: Shape) -> None:
        query = self.query
        if query.count_active_tables() > 1 or query.annotations or query.related_updates or not query.values:
            raise Unlisted
        shape.add_rows(query)
        shape.add_fields([field for field, _, _ in query.values])
        shape.add_fields(getattr(self, "returning_fields", None) or ())
        for place, (field, _, value) in enumerate(query.values):
            if hasattr(value, "resolve_expression"):
                shape.add_assigned_sum(field, value)
            elif hasattr(value, "prepare_database_save"):
                raise Unlisted
            else:
                stored = self.to_store(field, value)
                self._converted[place] = len(shape.values), stored
                shape.add_assigned(stored)

    def _with_slots(self, shape: Shape, write: Callable[[], Sql]) -> Sql:
        given = self.query.values
        converted = self._converted
        refuse_own_placeholders([field for field, _, _ in given])
        try:
            self._converted = {
                place: (in_shape, None if value is None else Slot(in_shape))
                for place, (in_shape, value) in converted.items()
            }
            self.query.values = [
                (field, model, value if place in converted else with_known_constants(value, shape))
                for place, (field, model, value) in enumerate(given)
            ]
            return write()
        finally:
            self.query.values = given
            self._converted = converted


class PreparingInsert(Preparing):
    """The part of the compiler of INSERT. It uses templates only for a single row.

    With several rows, the work of writing the SQL is shared among them anyway.

    A field's ``pre_save()`` and its conversion must run only once, even if the query is then compiled in full. So
    ``_saved`` keeps their results by the id of the field, until ``as_sql()`` returns.
    """

    listed_query: type = InsertQuery
    returning_fields: Any
    _saved: dict[int, Any] | None = None

    def as_sql(self, *_: Any, **__: Any) -> Any:
        query = self.query
        write = super().as_sql  # type: ignore[misc]
        if len(query.objs) != 1 or query.on_conflict or not query.fields:
            return write()
        try:
            return [self._prepared(lambda: write()[0])]
        finally:
            self._saved = None

    def _fill(self, shape: Shape) -> None:
        fields = self.query.fields
        pre_save = partial(super().pre_save_val, obj=self.query.objs[0])  # type: ignore[misc]
        self._saved = dict(zip(map(id, fields), map(pre_save, fields), strict=True))
        for value in self._saved.values():
            if hasattr(value, "resolve_expression"):
                raise Unlisted
        shape.add_fields(fields)
        shape.add_fields(self.returning_fields or ())
        for field in fields:
            stored = super().prepare_value(field, self._saved[id(field)])  # type: ignore[misc]
            self._saved[id(field)] = Converted(stored)
            shape.add_stored(stored)

    def _with_slots(self, _shape: Shape, write: Callable[[], Sql]) -> Sql:
        refuse_own_placeholders(self.query.fields)
        saved = self._saved
        try:
            self._saved = {id(field): Converted(Slot(place)) for place, field in enumerate(self.query.fields)}
            return write()
        finally:
            self._saved = saved

    def pre_save_val(self, field: Any, obj: Any) -> Any:
        return super().pre_save_val(field, obj) if self._saved is None else self._saved[id(field)]  # type: ignore[misc]

    def prepare_value(self, field: Any, value: Any) -> Any:
        return value.value if type(value) is Converted else super().prepare_value(field, value)  # type: ignore[misc]
