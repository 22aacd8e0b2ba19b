"""The Django app: commands, system checks and the admin page. It also opens the nodes when a web server starts."""

from django.apps import AppConfig
from django.conf import settings
from django.core import checks

__all__ = ["RaftSQLiteConfig"]


class RaftSQLiteConfig(AppConfig):
    """The app's configuration. The ENGINE also works without the app."""

    name = "django_raftsqlite"
    verbose_name = "SQLite (Raft)"
    default_auto_field = "django.db.models.AutoField"

    def ready(self) -> None:
        from .configuration.purposes import may_be_ours  # noqa: PLC0415
        from .management.local.second_terminal import use_running_cluster  # noqa: PLC0415
        from .signals import leader_changed  # noqa: PLC0415
        from .validation import check_deployment, check_settings  # noqa: PLC0415
        from .web.serving import open_nodes_of_servers  # noqa: PLC0415 - after the settings

        use_running_cluster()
        checks.register(check_settings)
        checks.register(check_deployment, deploy=True)
        if may_be_ours(settings.CACHES):
            from .cache.backend import watch_hosted_cache  # noqa: PLC0415

            leader_changed.connect(watch_hosted_cache)
        open_nodes_of_servers()
