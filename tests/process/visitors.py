"""Visitors of the tutorial's site, who use Django's admin over HTTP from the workstation's network."""

from __future__ import annotations

import http.client
import itertools
import socket
import ssl
import threading
import urllib.parse
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from http.cookies import SimpleCookie

from .hosts import Hosts

USER, PASSWORD = "admin", "only for this test"


class Browser:
    """An HTTP client that keeps cookies. Only one thread at a time may use a browser."""

    def __init__(self, hosts: Hosts, address: str) -> None:
        self.address = address
        self._cookies = SimpleCookie()
        self._thread = ThreadPoolExecutor(1, initializer=hosts.enter_network)

    def ask(self, path: str, form: Mapping[str, str] | None = None) -> tuple[int, str]:
        """Send a request; return the status, and the redirect's target or the page. Status 0 means no response."""
        return self._thread.submit(self._ask, path, form).result()

    def log_in(self) -> bool:
        """Clear the cookies, log in, and return whether the login succeeded."""
        self._cookies.clear()
        form = {"username": USER, "password": PASSWORD, "next": "/admin/"}
        return (
            self.ask("/admin/login/")[0] == 200 and self.ask("/admin/login/", form)[0] == 302 and self.is_logged_in()
        )

    def is_logged_in(self) -> bool:
        return "Site administration" in self.ask("/admin/")[1]

    def certificate(self, host: str, port: int) -> bytes:
        """Return the certificate that a server presents."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        plain = self._thread.submit(socket.create_connection, (host, port), 20).result()
        with plain, context.wrap_socket(plain) as connection:
            return connection.getpeercert(binary_form=True) or b""

    def close(self) -> None:
        self._thread.shutdown()

    def _ask(self, path: str, form: Mapping[str, str] | None) -> tuple[int, str]:
        cookies = {name: morsel.value for name, morsel in self._cookies.items()}
        headers = {"Host": "shop.example.com", "Cookie": "; ".join(map("=".join, cookies.items()))}
        body = None
        if form is not None:
            body = urllib.parse.urlencode({**form, "csrfmiddlewaretoken": cookies.get("csrftoken", "")})
            headers["Content-Type"] = "application/x-www-form-urlencoded"
        connection = http.client.HTTPConnection(self.address, timeout=20)
        try:
            connection.request("GET" if form is None else "POST", path, body, headers)
            response = connection.getresponse()
            for line in response.headers.get_all("Set-Cookie", []):
                self._cookies.load(line)
            return response.status, response.headers.get("Location") or response.read().decode()
        except (OSError, http.client.HTTPException):
            return 0, ""
        finally:
            connection.close()


class Writer:
    """A thread that adds auth groups in the admin. ``acknowledged`` names the groups that the site confirmed."""

    def __init__(self, browser: Browser) -> None:
        self.acknowledged: list[str] = []
        self.write_lock = threading.Lock()
        """A lock that a test can hold to pause the writer."""
        self._browser = browser
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self._thread.start()

    def close(self) -> None:
        self._over.set()
        self._thread.join()

    def _write(self) -> None:
        for number in itertools.count():
            with self.write_lock:
                name = f"group{number}"
                status, target = self._browser.ask("/admin/auth/group/add/", {"name": name})
                if (status, target) == (302, "/admin/auth/group/"):
                    self.acknowledged.append(name)
                elif status in (302, 403):
                    self._browser.log_in()
            if self._over.wait(0.3):
                return
