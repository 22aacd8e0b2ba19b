"""The balancer files of ``raft init``, in front of three servers that do what a site's members do on bad days."""

from __future__ import annotations

import base64
import csv
import hashlib
import http.client
import os
import shutil
import socket
import subprocess
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import BufferedRWPair
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.management.init.site_plan import Plan, Project
from tests.support.ports import free_ports

from .cluster import wait_until

KEY = b"dGhlIHNhbXBsZSBub25jZQ=="
ACCEPT = base64.b64encode(hashlib.sha1(KEY + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest())
"""What a WebSocket's client sends, and the answer to it (RFC 6455)."""

PROGRAMS = {"haproxy": "haproxy", "nginx": "nginx-light"}
"""The programs, and Debian's packages of them."""

HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
PROJECT = Project("shop.settings", "shop.wsgi", has_tasks=False, followers=())
LIMIT = 100_000
BLOG = Plan("blog", None, ("10.0.0.4",), "blog", (".blog.example.com",), 2 * LIMIT)
FILES = Plan("shop", None, HOSTS, "shop", ("shop.example.com",), LIMIT).files(PROJECT, [BLOG])


class Member:
    """A web server at ``port``. It is as ``state`` says, from a node that is ``sound`` to one that serves nothing."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.state = "sound"
        self.served: Counter[str] = Counter()
        """Requests that it was sent, by method; those of health checks do not count."""
        self.start()

    def start(self) -> None:
        """It takes requests, until :meth:`stop`."""
        member = self

        class Handler(BaseHTTPRequestHandler):
            def handle_one_request(self) -> None:
                self.close_connection = True
                self.raw_requestline = self.rfile.readline()
                if self.raw_requestline and self.parse_request():
                    member.answer(self)

        self._server = ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.01,))
        self._thread.start()

    def stop(self) -> None:
        """Nobody listens any more."""
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()

    def answer(self, request: BaseHTTPRequestHandler) -> None:
        """As a member would, in its state."""
        if request.path.startswith("/raft/readyz"):
            assert request.headers["Host"] == "localhost"
            ready = self.state == "sound" or (self.state == "no leader" and "leader" not in request.path)
            return self._reply(request, 200 if ready else 503)
        self.served[request.command] += 1
        request.rfile.read(int(request.headers.get("Content-Length", 0)))
        if self.state == "dies":  # in the midst of a request
            return None
        if "Upgrade" in request.headers:
            request.wfile.write(
                b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
                b"Sec-WebSocket-Accept: " + ACCEPT + b"\r\n\r\n"
            )
            while said := request.rfile.readline():
                request.wfile.write(said)
            return None
        if request.path == "/pay":
            return self._reply(request, 503)
        if request.path.startswith("/static/"):
            return self._reply(request, 200 if request.path == f"/static/{self.port}.js" else 404)
        serves = self.state == "sound" or (self.state == "no leader" and request.command == "GET")
        return self._reply(request, 200 if serves else 503)

    @staticmethod
    def _reply(request: BaseHTTPRequestHandler, status: int) -> None:
        request.wfile.write(f"HTTP/1.1 {status} Told\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())


class Balancer:
    """Three members, and the only member of another site, behind a balancer, which listens on ``port``."""

    def __init__(self, members: list[Member], blog: Member, port: int, admin: Path | None) -> None:
        self.admin = admin
        """HAProxy's admin socket, or None for nginx."""
        self.blog = blog
        self.members = members
        self.port = port

    def ask(self, method: str = "GET", body: Any = None, path: str = "/", **headers: str) -> int:
        """The status of a request by a visitor."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=20)
        try:
            connection.request(method, path, body, {"Host": "shop.example.com", **headers})
            return connection.getresponse().status
        finally:
            connection.close()

    def asked(self, times: int, method: str = "GET") -> Counter[int]:
        """The statuses of some requests, one after the other."""
        return Counter(self.ask(method) for _ in range(times))

    def served(self, method: str) -> list[int]:
        """How many requests each member was sent."""
        return [member.served[method] for member in self.members]

    @contextmanager
    def websocket(self) -> Iterator[BufferedRWPair]:
        """A visitor's WebSocket, after the handshake."""
        with (
            socket.create_connection(("127.0.0.1", self.port), timeout=20) as visitor,
            visitor.makefile("rwb") as stream,
        ):
            visitor.sendall(
                b"GET /chat/ HTTP/1.1\r\nHost: shop.example.com\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
                b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: " + KEY + b"\r\n\r\n"
            )
            assert stream.readline().startswith(b"HTTP/1.1 101")
            while stream.readline().strip():
                pass
            yield stream

    def has_noticed(self, failed: int) -> bool:
        """Whether the health checks keep writes from so many members. nginx has no checks to wait for."""
        if self.admin is None:
            return True
        with socket.socket(socket.AF_UNIX) as admin, admin.makefile() as table:
            admin.settimeout(20)
            admin.connect(str(self.admin))
            admin.sendall(b"show stat members 2 -1\n")  # only the backend's own row
            (backend,) = csv.DictReader(table)
        return int(backend["act"]) <= len(self.members) - failed


def command_of(program: str, folder: Path, here: Callable[[str], str]) -> list[str]:
    """Starts the balancer with its generated file, with the addresses of ``here``."""
    if program == "haproxy":
        config = folder / "haproxy.cfg"
        text = here(FILES["haproxy.cfg"])
        text = text.replace("/run/haproxy/admin.sock", str(folder / "admin.sock"))
        if os.geteuid():
            text = text.replace("    user haproxy\n    group haproxy\n", "")
        config.write_text(text)
        return ["haproxy", "-db", "-f", str(config)]
    (folder / "site.conf").write_text(
        here(FILES["nginx.conf"] + BLOG.files(PROJECT)["nginx.conf"]).replace("/var/cache", str(folder))
    )
    kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = "".join(f"{kind}_temp_path {folder}/{kind};\n" for kind in kinds)
    (folder / "nginx.conf").write_text(
        f"{'' if os.geteuid() else 'user root;'}daemon off;\npid {folder}/pid;\nerror_log stderr;\nevents {{}}\n"
        f"http {{\naccess_log off;\n{temporary}include site.conf;\n}}\n"
    )
    return ["nginx", "-p", str(folder), "-c", str(folder / "nginx.conf"), "-e", "stderr"]


@pytest.fixture(params=PROGRAMS)
def balancer(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Balancer]:
    """Each balancer in turn, with three sound members."""
    program = request.param
    if shutil.which(program, path=f"{os.environ['PATH']}:/usr/sbin") is None:
        pytest.skip(f"{program} is not installed: apt-get install {PROGRAMS[program]}")
    port, *ports = free_ports(5)

    def here(text: str) -> str:
        for number, each in enumerate(ports, 1):
            text = text.replace(f"10.0.0.{number}:8000", f"127.0.0.1:{each}")
        text = text.replace("bind :80", f"bind 127.0.0.1:{port}").replace("listen 80", f"listen 127.0.0.1:{port}")
        return text.replace("fail_timeout=5s", "fail_timeout=1s")

    members = []
    for each in ports:
        members.append(Member(each))
        request.addfinalizer(members[-1].stop)
    process = subprocess.Popen(
        command_of(program, tmp_path, here), env={**os.environ, "PATH": f"{os.environ['PATH']}:/usr/sbin"}
    )
    balancer = Balancer(members[:3], members[3], port, tmp_path / "admin.sock" if program == "haproxy" else None)
    try:
        wait_until("the balancer answers", lambda: process.poll() is None and _answers(balancer))
        yield balancer
    finally:
        process.terminate()
        process.wait(20)


def _answers(balancer: Balancer) -> bool:
    try:
        return balancer.ask() == 200
    except OSError:
        return False


def is_asked(balancer: Balancer, member: Member) -> bool:
    """Whether a member is sent one of a few requests."""
    before = member.served["GET"]
    return balancer.asked(3) == {200: 3} and member.served["GET"] > before


def test_requests_go_on_while_members_restart_one_by_one(balancer: Balancer) -> None:
    for member in balancer.members:
        member.stop()
        assert balancer.asked(6) == {200: 6}
        assert balancer.asked(6, "POST") == {200: 6}
        member.start()
        wait_until("it has its share again", partial(is_asked, balancer, member), every=0.1)


def test_a_member_that_serves_nothing_is_left_alone(balancer: Balancer) -> None:
    balancer.members[1].state = "suspect"
    for _ in range(5):
        assert balancer.asked(6) == {200: 6}
    wait_until("others have the writes, too", lambda: balancer.asked(6) + balancer.asked(6, "POST") == {200: 12})


def test_what_may_have_been_carried_out_is_not_repeated(balancer: Balancer) -> None:
    for member in balancer.members:
        member.state = "dies"
    assert balancer.ask("POST") == 502
    assert sum(balancer.served("POST")) == 1


@pytest.fixture
def busy(balancer: Balancer) -> Iterator[Member]:
    """A member with an open connection, so that the balancer prefers the other two."""
    before = balancer.served("GET")
    with balancer.websocket():
        (member,) = (each for each, count in zip(balancer.members, before, strict=True) if each.served["GET"] > count)
        yield member


@pytest.mark.parametrize("fault", ["dies", "suspect"])
@pytest.mark.parametrize("others", ["sound", "no leader"])
def test_a_read_that_was_not_answered_is_asked_of_another_member(
    balancer: Balancer, busy: Member, others: str, fault: str
) -> None:
    for member in balancer.members:
        member.state = others
    if others == "no leader":
        wait_until("no member takes writes", lambda: balancer.has_noticed(3))
    next(member for member in balancer.members if member is not busy).state = fault
    assert balancer.asked(12) == {200: 12}


def test_if_two_members_fail_at_once_reads_fail_at_most_until_a_health_check_notices(
    balancer: Balancer, busy: Member
) -> None:
    """HAProxy's retry avoids only the server that was asked last, so it can alternate between the two."""
    for member in balancer.members:
        if member is not busy:
            member.state = "dies"

    def read() -> bool:
        noticed, before = balancer.has_noticed(1), sum(balancer.served("GET"))
        if (status := balancer.ask()) != 200:
            assert (status, noticed, sum(balancer.served("GET")) - before) == (502, False, 3)
        return noticed

    wait_until("a health check notices", read, timeout=10, every=0.1)
    assert balancer.asked(6) == {200: 6}


def test_without_a_majority_reads_go_on(balancer: Balancer) -> None:
    for member in balancer.members:
        member.state = "no leader"
    for _ in range(10):
        assert 200 not in balancer.asked(3, "POST")
        assert balancer.asked(6) == {200: 6}


def test_one_page_with_status_503_leaves_the_others_alone(balancer: Balancer) -> None:
    for _ in range(3):
        assert balancer.ask(path="/pay") == 503
        assert balancer.asked(3) + balancer.asked(3, "POST") == {200: 6}


def test_a_static_file_that_only_one_member_has_is_found(balancer: Balancer) -> None:
    for member in balancer.members:
        assert {balancer.ask(path=f"/static/{member.port}.js") for _ in range(6)} == {200}
    assert balancer.ask(path="/static/missing.js") == 404


def test_two_sites_share_the_balancer(balancer: Balancer) -> None:
    for host in ("blog.example.com", "WWW.blog.example.com:80"):
        assert balancer.ask("POST", Host=host) == 200
    assert balancer.ask("POST") == 200
    assert (balancer.blog.served["POST"], sum(balancer.served("POST"))) == (2, 1)


def test_an_upload_above_the_limit_of_its_site_reaches_no_member(balancer: Balancer) -> None:
    for length in (LIMIT + 1, 3 * 2**30, 2**32 + 1):
        assert balancer.ask("POST", **{"Content-Length": str(length)}) == 413
    with suppress(ConnectionError):  # the answer may come while the body is being sent
        assert balancer.ask("POST", iter([b"x" * (LIMIT + 1)])) in (411, 413)
    assert sum(balancer.served("POST")) == 0
    assert balancer.ask("POST", b"x" * LIMIT) == balancer.ask("POST", iter([b"small"])) == 200
    assert balancer.ask("POST", b"x" * (LIMIT + 1), Host="blog.example.com") == 200


def test_websockets_pass(balancer: Balancer) -> None:
    with balancer.websocket() as stream:
        stream.write(b"hello\n")
        stream.flush()
        assert stream.readline() == b"hello\n"
