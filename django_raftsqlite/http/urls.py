"""``path("rqlite/", include("django_raftsqlite.http.urls"))``: rqlite's HTTP API within a project."""

from django.urls import re_path

from .views import serve

urlpatterns = [re_path(r"^(?P<route>[\s\S]*)$", serve)]
