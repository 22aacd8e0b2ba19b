"""Observes a machine's service: its state in systemd, its nodes, and its web server."""

from __future__ import annotations

import http.client
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .commands import COMMAND_TIMEOUT_SECONDS, Failure, execute, parse_json, run, wait
from .files import text_of


class Service:
    """The service that ``plan``, the content of ``machine.json``, describes. ``manage`` runs its ``manage.py``."""

    def __init__(self, plan: dict[str, Any], manage: Path, certificate: Path) -> None:
        self._plan = plan
        self._name = plan["name"]
        self._manage = manage
        self._certificate = certificate

    def is_active(self) -> bool:
        """Return whether the service runs."""
        return execute("systemctl", "is-active", self._name)[0] == 0

    def journal(self) -> str:
        """Return the end of the service's log, for a message."""
        lines = execute("journalctl", f"--unit={self._name}", "--lines=25", "--output=cat")[1].splitlines()
        return "\n    ".join([". The end of its log:", *lines])

    def _clusters(self) -> list[dict[str, Any]]:
        """Return the status of the site's cluster, and of each following cluster that has begun."""
        _, output, errors = execute(self._manage, "raft", "status", "--format=json")
        try:
            status = parse_json(output)
        except ValueError:
            raise Failure(
                f"the service runs, but raft status fails. Repair that, or run systemctl stop {self._name}, and "
                "deploy again.\n    " + "\n    ".join(errors.splitlines()[-10:])
            ) from None
        return [status, *(each for each in status.get("followers", {}).values() if each.get("last_index", 0) > 1)]

    def protocol_in_use(self) -> int:
        """Return the newest protocol that one of the clusters uses."""
        return int(max(cluster["protocol"]["used"] for cluster in self._clusters()))

    def why_no_leader(self) -> str | None:
        """Return a problem unless the node reaches a leader."""
        status = self._clusters()[0]
        return None if status["leader"] and status["leader_reachable"] else "no leader"

    def require_majority_without_me(self) -> None:
        """Raise Failure if a restart of this machine would leave a cluster without a majority."""

        def problem() -> str | None:
            for cluster in self._clusters():
                voters = [each for each in cluster["members"] if each["role"] not in ("learner", "newcomer")]
                others = [each for each in voters if each["address"] != cluster["node"]]
                away = [each["address"] for each in others if not _is_healthy(each)]
                # With one or two voters, every restart pauses the writes, and nobody is there to wait for.
                if others != voters and away and len(others) - len(away) <= len(voters) // 2:
                    return (
                        f"this machine needs a restart, but the cluster would have no majority meanwhile. First "
                        f"start or replace {', '.join(away)}. To deploy to one machine, name it after deploy.sh."
                    )
            return None

        if (found := wait(10, problem)) is not None:
            raise Failure(found)

    def expect(self, seconds: float, problem: Callable[[], str | None]) -> None:
        """Wait until ``problem()`` is None. Raises Failure after ``seconds``."""
        if (found := wait(seconds, problem)) is not None:
            raise Failure(f"after {seconds:g} s, {found}{self.journal()}")

    def wait_until_caught_up(self) -> None:
        """Wait until each node is a full member, and has applied what is committed."""
        seconds = self._plan["catch_up_seconds"]
        run(self._manage, "raft", "status", f"--wait={seconds}", timeout=seconds + COMMAND_TIMEOUT_SECONDS)

    def wait_until_it_answers(self) -> None:
        """Wait until the web server says that it is ready."""
        self.expect(self._plan["answer_seconds"], self.why_no_answer)

    def why_no_answer(self) -> str | None:
        """Return a problem unless the web server says that it is ready."""
        return self._why_not(self._plan["probe"], below=201)

    def why_no_page(self) -> str | None:
        """Return a problem if the site's page fails."""
        return self._why_not(self._plan["page"], below=500)

    def _why_not(self, path: str, *, below: int) -> str | None:
        """Ask the web server for a path. Return what happened, unless the status is below ``below``."""
        address = self._plan["web"]
        connection = http.client.HTTPConnection(address, timeout=10)
        try:
            connection.request("GET", path, headers={"Host": "localhost", "X-Forwarded-Proto": "https"})
            response = connection.getresponse()
            why = response.read(200).decode(errors="replace").strip() if response.status == 503 else response.reason
            return None if response.status < below else f"http://{address}{path} answers {response.status}: {why}"
        except (OSError, http.client.HTTPException) as error:
            return f"http://{address}{path} does not answer: {error}"
        finally:
            connection.close()

    def why_old_certificate(self) -> str | None:
        """Return a problem unless the node presents the installed certificate."""
        try:
            presented = ssl.get_server_certificate((self._plan["host"], self._plan["port"]), timeout=10)
        except OSError as error:
            return f"the node shows no certificate: {error}"
        in_use = "".join(presented.split()) in "".join(text_of(self._certificate).split())
        return None if in_use else "the node does not use the new certificate"


def _is_healthy(member: dict[str, Any]) -> bool:
    has_reported = member["reachable"] and member["heard"] is not None
    return has_reported and not any(map(member.get, ("failed", "suspect", "stuck")))
