"""The Django app: commands, system checks and the admin page. It also opens the nodes when a web server starts."""

from django.apps import AppConfig, apps

__all__ = ["RaftSQLiteConfig"]


class RaftSQLiteConfig(AppConfig):
    """The app's configuration. The ENGINE also works without the app."""

    name = "django_raftsqlite"
    verbose_name = "SQLite (Raft)"
    default_auto_field = "django.db.models.AutoField"

    def ready(self) -> None:
        from .backend.web.serving import open_nodes_of_servers  # noqa: PLC0415 - after the settings
        from .backend.web.shared_folders import guard_storages  # noqa: PLC0415
        from .management.local.second_terminal import use_running_cluster  # noqa: PLC0415
        from .ops.validation import register_checks  # noqa: PLC0415

        use_running_cluster()
        register_checks()
        guard_storages()
        if apps.is_installed("django.contrib.sessions"):
            from .ops.expired_sessions import clear_in_batches  # noqa: PLC0415

            clear_in_batches()
        open_nodes_of_servers()
