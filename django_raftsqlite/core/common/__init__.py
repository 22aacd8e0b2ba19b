"""Small tools that every layer may import. They import nothing else of this package but its exceptions."""

# This is the first module that the package imports, so Windows gets here before it fails on something that it lacks.
try:
    import fcntl  # noqa: F401
except ImportError:
    # Django would hide an ImportError behind "isn't an available database backend".
    raise RuntimeError(
        "django-raftsqlite needs Linux (or macOS, for development), and does not run on Windows. Run your project in "
        'WSL 2, or develop with "ENGINE": "django.db.backends.sqlite3" and without django_raftsqlite in '
        "INSTALLED_APPS, MIDDLEWARE and your imports."
    ) from None
