"""Background jobs: the task worker, and commands that run on one machine at a time."""

__all__: list[str] = []
