"""``python -m tests.django_suite.oscar``: django-oscar's checkout with ATOMIC_REQUESTS, on three nodes.

Eight buyers buy two products at the same time, and each request goes to the next node. Each payment must lead to one
order, and each request must get its usual answer.
"""

from __future__ import annotations

import argparse
import json
import os
import socket
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import cycle
from pathlib import Path
from typing import Any

import requests

from tests.support.deadlines import scaled
from tests.support.ports import free_ports

from .environment import Environment, Missing, find_interpreter, own_dependencies
from .suite import OVERLAY

BUYERS = 8
ADDRESS = {"first_name": "A", "last_name": "B", "line1": "1 High Street", "line4": "London", "postcode": "N1 9GU"}


class Buyer:
    """A browser. ``failures`` counts the requests whose answer was not the usual one."""

    def __init__(self, number: int, sites: list[str]) -> None:
        self._number = number
        self._sites = cycle(sites[number % 3 :] + sites[: number % 3])
        self._session = requests.Session()
        self._session.trust_env = False
        self._session.headers["Connection"] = "close"
        self.failures: Counter[str] = Counter()

    def request(self, path: str, form: dict[str, Any] | None = None, *, leads_to: str = "") -> requests.Response:
        """GET a page or POST a form. The usual answer has status 200, or redirects to ``leads_to``."""
        url, method = next(self._sites) + path, "POST" if form else "GET"
        response = self._session.request(method, url, data=form, allow_redirects=False, timeout=scaled(120))
        status, location = response.status_code, response.headers.get("Location", "")
        if (status, location) != (302 if leads_to else 200, leads_to):
            self.failures[f"{method} {path}: {status} {location}"] += 1
        return response

    def buy(self, products: list[int]) -> None:
        """Log in, and go through the checkout once for each product."""
        login = {"login-username": f"buyer{self._number}@example.com", "login-password": "password"}
        self.request("/accounts/login/", {**login, "login_submit": 1}, leads_to="/accounts/profile/")
        for product in products:
            self.request(f"/basket/add/{product}/", {"quantity": 1}, leads_to="/basket/")
            self.request("/checkout/shipping-address/", ADDRESS, leads_to="/checkout/shipping-method/")
            self.request("/checkout/shipping-method/", leads_to="/checkout/payment-method/")
            self.request("/checkout/preview/", {"action": "place_order"}, leads_to="/checkout/thank-you/")
            self.request("/checkout/thank-you/")


def start_sites(stack: ExitStack, python: Path, folder: Path, isolation_level: str) -> list[str]:
    """Start gunicorn with two workers for each of three nodes, migrate, and return the sites' URLs."""
    peers, sites = [f"127.0.0.1:{port}" for port in free_ports(3)], []
    for number, peer in enumerate(peers):
        database = {
            "ENGINE": "django_raftsqlite",
            "NAME": str(folder / f"{number}.sqlite3"),
            "ATOMIC_REQUESTS": True,
            "OPTIONS": {"node": peer, "peers": peers, "secret": "s" * 32, "isolation_level": isolation_level},
        }
        variables = {
            **os.environ,
            "PYTHONPATH": str(OVERLAY),
            "DJANGO_SETTINGS_MODULE": "raftsuite.oscar_shop.settings",
            "OSCAR_DATABASE": json.dumps(database),
            "OSCAR_FOLDER": str(folder),
        }
        with socket.create_server(("127.0.0.1", 0)) as listener:
            command = [python, "-m", "gunicorn", "django.core.wsgi:get_wsgi_application()", "--log-level=warning"]
            command += [f"--bind=fd://{listener.fileno()}", "--workers=2", "--threads=4", "--no-control-socket"]
            server = subprocess.Popen(command, env=variables, cwd=folder, pass_fds=[listener.fileno()])
            stack.callback(stack.enter_context(server).terminate)
            sites.append(f"http://127.0.0.1:{listener.getsockname()[1]}")
    subprocess.run([python, "-m", "django", "migrate", "--run-syncdb", "-v0"], env=variables, cwd=folder, check=True)
    return sites


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.django_suite.oscar", description=__doc__)
    parser.add_argument("--purchases", type=int, default=200, help="default: %(default)s")
    parser.add_argument("--isolation-level", default="read committed", help="default: %(default)s")
    options = parser.parse_args()
    try:
        environment = Environment(find_interpreter(None, "5.2"), "oscar")
        environment.make()
        environment.install(["Django==5.2.*", "django-oscar[sorl-thumbnail]==4.2.*", "gunicorn", *own_dependencies()])
        environment.install_package()
    except Missing as error:
        sys.exit(str(error))
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oscar-")))
        (folder / "payments").touch()
        sites = start_sites(stack, environment.python, folder, options.isolation_level)
        buyers = [Buyer(number, sites) for number in range(BUYERS)]
        products = buyers[0].request("/fill/", {"buyers": BUYERS}).json()["products"]
        wanted = [products[number % len(products)] for number in range(options.purchases)]
        with ThreadPoolExecutor(BUYERS) as pool:
            list(pool.map(Buyer.buy, buyers, [wanted[number::BUYERS] for number in range(BUYERS)]))
        audits = [buyers[0].request("/audit/").json() for _ in sites]
        payments = sorted((folder / "payments").read_text().split())
    failures = sum((buyer.failures for buyer in buyers), Counter())
    for failure, count in failures.items():
        print(f"{count} times {failure}")
    print(f"{options.purchases} purchases, {len(payments)} payments, {failures.total()} failed requests")
    for number, audit in enumerate(audits):
        print(f"node {number}: {len(audit['orders'])} orders, {audit['allocated']} items allocated")
    return int(bool(failures) or any(each != {"orders": payments, "allocated": options.purchases} for each in audits))


if __name__ == "__main__":
    sys.exit(main())
