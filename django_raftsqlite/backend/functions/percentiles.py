"""The last step of the aggregates `percentile_cont` and `percentile_disc`, after SQLite has sorted the values."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from ...core.exceptions import DataError
from . import arrays, casts
from .nulls import strict


def _fraction(value: Any) -> float:
    fraction = float(casts.parse("float", value) if isinstance(value, str) else value)
    if not 0 <= fraction <= 1:
        raise DataError(f"percentile value {fraction:g} is not between 0 and 1")
    return fraction


def _continuous(array: str, fraction: Any) -> float | None:
    """Return the value at a fraction of a sorted array, on the straight line between its two neighbours."""
    values = arrays.decode(array)
    place = _fraction(fraction) * (len(values) - 1)
    if not values:
        return None
    below = math.floor(place)
    low, high = (float(values[index]) for index in (below, math.ceil(place)))
    found = low if place == below else low + (place - below) * (high - low)
    if math.isnan(found):
        raise DataError("the float NaN is not supported, because SQLite has no such value")
    return found


def _place(count: int, fraction: Any) -> int | None:
    """Return the index of the value that `percentile_disc()` chooses among ``count`` sorted values."""
    reached = math.ceil(_fraction(fraction) * count)
    return max(reached - 1, 0) if count else None


def _mode_place(text: str) -> int | None:
    """Return the place of the most frequent value in an array. Among equally frequent ones, the first wins."""
    values = arrays.decode(text)
    return values.index(Counter(values).most_common(1)[0][0]) if values else None


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg3_percentile_cont", 2): strict(_continuous),
    ("pg3_percentile_place", 2): strict(_place),
    ("pg3_mode_place", 1): strict(_mode_place),
}
