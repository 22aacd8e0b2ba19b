"""``path("raft/", include("django_raftsqlite.urls"))``: public probes, and the protected status and metrics."""

from django.urls import path

from . import views

__all__ = ["app_name", "urlpatterns"]

app_name = "django_raftsqlite"

urlpatterns = [
    path("livez", views.livez, name="livez"),
    path("readyz", views.readyz, name="readyz"),
    path("status", views.status, name="status"),
    path("metrics", views.metrics, name="metrics"),
]
