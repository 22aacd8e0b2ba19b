"""The views that each measured site has for the benchmark itself."""

import sys

from django.contrib.auth import login
from django.contrib.auth.models import User
from django.db import connection
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.urls import path

from django_raftsqlite.status import node_figures


def enter(request: HttpRequest, name: str) -> HttpResponse:
    """Log a visitor in."""
    login(request, User.objects.get(username=name))
    return HttpResponse("ok")


def totals(_request: HttpRequest) -> HttpResponse:
    """Return the seconds and the number of this node's turns with the write lease, and the length of its log."""
    connection.cursor().close()
    node = connection.connection.node
    held = node_figures()["histograms"]["lease_held"]
    return JsonResponse([held["sum"], sum(held["counts"]), node.status()["applied_index"]], safe=False)


def role(_request: HttpRequest) -> HttpResponse:
    """Return this node's role."""
    connection.cursor().close()
    return JsonResponse(connection.connection.node.status()["role"], safe=False)


def handler500(_request: HttpRequest) -> HttpResponse:
    """Name the exception."""
    return HttpResponse(type(sys.exception()).__name__, status=500)


urlpatterns = [path("enter/<name>", enter), path("totals", totals), path("role", role)]
