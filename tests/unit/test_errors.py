"""An exception's name means the same, whether it is imported from the root, ``errors`` or ``exceptions``."""

from __future__ import annotations

import pickle

import pytest
from django.db import OperationalError, connection

import django_raftsqlite
from django_raftsqlite import errors, retry
from django_raftsqlite.core import exceptions

from_each_module = pytest.mark.parametrize("module", [django_raftsqlite, errors, exceptions])
each_name = pytest.mark.parametrize("name", [each.__name__ for each in errors.DJANGO_CLASS])


def fail(name: str) -> None:
    """Raise an error of the driver through two wrappers, as a query inside one of the services does."""
    with connection.wrap_database_errors, connection.wrap_database_errors:
        raise getattr(exceptions, name)("text", *(["no quorum"] if name == "Unavailable" else []))


@from_each_module
@each_name
def test_the_class_of_any_module_catches_the_error_of_a_query(module, name: str) -> None:
    with pytest.raises(getattr(module, name), match=r"^text$") as caught:
        fail(name)
    assert isinstance(caught.value, OperationalError)
    assert type(caught.value.__cause__) is getattr(exceptions, name)


@each_name
def test_an_error_can_be_pickled_for_a_task_queue_or_a_parallel_test_run(name: str) -> None:
    with pytest.raises(OperationalError) as caught:
        fail(name)
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (type(copy), copy.args, vars(copy)) == (caught.type, ("text",), vars(caught.value))


def test_unavailable_can_be_raised_without_a_reason() -> None:
    assert errors.Unavailable().reason == errors.Unavailable("text").reason == ""


@from_each_module
def test_retry_accepts_the_conflict_of_any_module(module) -> None:
    for attempt in retry(on=module.TransactionConflict):
        with attempt:
            if attempt.number == 1:
                fail("TransactionConflict")
    assert attempt.number == 2


@from_each_module
def test_retry_refuses_the_unknown_outcome_of_any_module(module) -> None:
    with pytest.raises(ValueError, match="may have been committed"):
        retry(on=module.CommitOutcomeUnknown)


@pytest.mark.parametrize("module", [errors, exceptions])
def test_retry_does_not_repeat_an_unknown_outcome_that_a_base_class_covers(module) -> None:
    with pytest.raises(module.CommitOutcomeUnknown), next(iter(retry(on=exceptions.OperationalError))):
        raise module.CommitOutcomeUnknown
