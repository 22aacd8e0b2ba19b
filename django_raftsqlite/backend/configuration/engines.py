"""The recognition of this backend, and of its subclasses, by an alias's ENGINE."""

from django.core.exceptions import ImproperlyConfigured
from django.db.utils import load_backend

ENGINE = "django_raftsqlite"


def is_ours(engine: str) -> bool:
    """Return whether an ENGINE names this backend, or a package whose ``DatabaseWrapper`` is a subclass of it."""
    if engine == ENGINE:
        return True
    if not engine or engine.startswith("django."):  # whose drivers need not be imported, or even installed
        return False
    try:
        wrapper = load_backend(engine).DatabaseWrapper
    except (ImproperlyConfigured, ImportError):  # which Django raises when the alias is used
        return False
    return issubclass(wrapper, load_backend(ENGINE).DatabaseWrapper)
