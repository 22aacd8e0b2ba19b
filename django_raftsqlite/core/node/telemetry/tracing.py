"""OpenTelemetry spans around a process's waits. Without the OpenTelemetry API package, no spans are created.

A span never carries a statement's text, parameters or error message, which belong to the application.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import Any

from ...version import __version__
from ..api import NodeConfig

try:
    from opentelemetry import trace
except ImportError:
    _tracer = None
else:
    # The tracer uses the provider that the application sets, even if that happens later.
    _tracer = trace.get_tracer("django_raftsqlite", __version__)

COMMIT = "raftsqlite.commit"
LEASE_WAIT = "raftsqlite.lease_wait"

_nothing = nullcontext()


def span(name: str, config: NodeConfig, **attributes: bool | int | str) -> AbstractContextManager[Any]:
    """Return a context manager that records an OpenTelemetry span, or does nothing without OpenTelemetry.

    The span carries the node's attributes, and each keyword argument as the attribute ``raftsqlite.<keyword>``.
    """
    # Without the second check, a span would take 15 us even when no provider records the span.
    if _tracer is None or isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
        return _nothing
    return _span(name, config, attributes)


@contextmanager
def _span(name: str, config: NodeConfig, attributes: dict[str, bool | int | str]) -> Iterator[None]:
    assert _tracer is not None
    own = {f"raftsqlite.{key}": value for key, value in {"node": config.address, **attributes}.items()}
    with _tracer.start_as_current_span(
        name,
        kind=trace.SpanKind.CLIENT,
        attributes={"db.system.name": "sqlite", "db.namespace": config.name.name, **own},
        record_exception=False,
        set_status_on_exception=False,
    ) as current:
        try:
            yield
        except BaseException as error:
            current.set_attribute("error.type", type(error).__name__)
            current.set_status(trace.StatusCode.ERROR)
            raise
