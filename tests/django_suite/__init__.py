"""Django's own test suite as a conformance test of this backend: see ``python -m tests.django_suite --help``."""
