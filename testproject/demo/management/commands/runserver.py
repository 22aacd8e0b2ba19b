"""``manage.py runserver`` of the demo: pages, WebSockets, a worker and a consumer, in one process for each node."""

import threading
import time
from contextlib import suppress

import uvicorn
from channels.routing import ProtocolTypeRouter, URLRouter
from channels.security.websocket import AllowedHostsOriginValidator
from django.contrib.staticfiles.handlers import ASGIStaticFilesHandler
from django.core.asgi import get_asgi_application
from django.core.management import BaseCommand, call_command
from django.db import OperationalError
from django.urls import path
from shop.models import Product

from demo.orders import OrdersConsumer
from demo.stock import follow_stock


class Command(BaseCommand):
    """Django's own server has no WebSockets. The worker has the main thread, which gets the signal to stop."""

    help = "Serves the demo with uvicorn, and runs its tasks."

    def add_arguments(self, parser):
        parser.add_argument("addrport", nargs="?", default="8000", help="PORT or HOST:PORT (default: 8000)")
        parser.add_argument(
            "--noreload", action="store_true", help="accepted for runcluster, which does the reloading"
        )

    def handle(self, *_args, addrport, **_options):
        host, _, port = addrport.rpartition(":")
        sockets = AllowedHostsOriginValidator(URLRouter([path("orders/live/", OrdersConsumer.as_asgi())]))
        application = ProtocolTypeRouter(
            {"http": ASGIStaticFilesHandler(get_asgi_application()), "websocket": sockets}
        )
        config = uvicorn.Config(
            application,
            host or "127.0.0.1",
            int(port),
            lifespan="off",
            log_level="warning",
            timeout_graceful_shutdown=2,
        )
        server = uvicorn.Server(config)
        thread = threading.Thread(target=server.run, args=([config.bind_socket()],), daemon=True)
        thread.start()
        try:
            while not _is_seeded():
                time.sleep(0.5)
            threading.Thread(target=follow_stock, daemon=True).start()
            call_command("raft", "worker")
        except KeyboardInterrupt:
            pass
        finally:
            server.should_exit = True
            thread.join(5)


def _is_seeded() -> bool:
    """Before that, there are no tasks, and perhaps no table for them."""
    with suppress(OperationalError):
        return Product.objects.exists()
    return False
