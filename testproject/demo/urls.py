"""The test project's pages, and the pictures."""

from django.urls import include, path

from django_raftsqlite import storage

from . import views

urlpatterns = [
    path("media/<path:name>", storage.serve, {"public": ["products/"]}),
    path("products/<int:product>/picture/", views.upload_picture, name="upload-picture"),
    path("", include("project.urls")),
]
