"""The views that django-database-task's tests request."""

from django.contrib import admin
from django.urls import include, path

urlpatterns = [path("admin/", admin.site.urls), path("tasks/", include("django_database_task.urls"))]
