"""The small shop that `make bench` measures: sessions, templates and orders."""
