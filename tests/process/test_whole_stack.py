"""docs/whole-stack.md and then docs/runbook.md, as printed, on hosts in namespaces of their own."""

from __future__ import annotations

import pytest

from .cluster import wait_until
from .hosts import DEADLINE, Failed
from .tutorial import FIRST, RUNBOOK, TUTORIAL, Tutorial, blocks, deploy, renew_a_certificate, replace_a_machine, site

__all__ = ["site"]


def lose_another_machine(site: Tutorial) -> None:
    site.lose("10.0.0.3")


def restore(site: Tutorial) -> None:
    """The writer pauses, since a restore is meant to discard what was written after the backup."""
    with site.writer.write_lock:
        site.hosts.run("shop-manage raft backup --storage backups", on=FIRST)
        mistake = "from django.contrib.auth.models import Group; assert Group.objects.all().delete()[0]"
        site.hosts.run(f"shop-manage shell --command '{mistake}'", on=FIRST)
        # The last command reports the machine that is still down.
        with pytest.raises(Failed, match=r"(?s)^exit status 2 .*raft verify.*those that did have the same content"):
            site.follow(blocks(RUNBOOK, "Restore")[0], FIRST)


def serve_read_only_pages(site: Tutorial) -> None:
    settings = "/srv/shop/shop/settings.py"
    wait_until("every page answers 503", lambda: site.visitor.ask("/admin/")[0] == 503, DEADLINE, every=0.2)
    site.hosts.run(f"cp -a {settings} {settings}.before", on=FIRST)
    site.hosts.write(settings, *blocks(RUNBOOK, "Serve read-only pages", "python"), on=FIRST)
    site.hosts.run("systemctl reload shop", on=FIRST)
    wait_until("the balancer serves pages again", site.was_welcomed, DEADLINE, every=0.2)
    site.hosts.run(f"mv {settings}.before {settings}", on=FIRST)


def recover_from_a_lost_quorum(site: Tutorial) -> None:
    site.lose("10.0.0.4")
    serve_read_only_pages(site)
    _, recover, finish = blocks(RUNBOOK, "No quorum")
    site.follow(recover, FIRST)
    (add,) = blocks(RUNBOOK, "Add a machine")
    for address in ("10.0.0.5", "10.0.0.6"):
        site.buy(address)
        script = add.replace("10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4", f"{FIRST} 10.0.0.5 10.0.0.6")
        site.follow(script.replace("10.0.0.4", address), FIRST)
    site.follow(finish, FIRST)
    site.update_the_balancer()
    site.until("shop-manage raft status", FIRST, r"\AAll is well")


def test_the_tutorial_takes_at_most_10_commands_and_15_lines_of_settings() -> None:
    """From an empty directory to the load balancer."""
    sections = ("The project", "The machines", "The load balancer")
    assert sum(len(script.splitlines()) for each in sections for script in blocks(TUTORIAL, each)) <= 10
    assert len([line for line in "".join(blocks(TUTORIAL, "The project", "python")[:2]).splitlines() if line]) <= 15


PROCEDURES = [
    deploy,
    replace_a_machine,
    renew_a_certificate,
    lose_another_machine,
    restore,
    recover_from_a_lost_quorum,
]


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_three_hosts_go_through_the_tutorial_and_the_runbook_as_printed(site: Tutorial) -> None:
    site.follow_the_tutorial()
    assert site.hosts.run("systemd-analyze verify /etc/systemd/system/shop.service", on="10.0.0.1") == ""
    assert site.visitor.ask("/static/admin/css/base.css")[0] == 200
    try_it, list_backups = blocks(TUTORIAL, "Try it")
    site.type(try_it)
    wait_until("a worker has run the task", site.was_welcomed, DEADLINE, every=0.2)
    wait_until("there is a nightly backup", lambda: "took the nightly" in site.hosts.journals(), DEADLINE, every=0.5)
    assert site.type(list_backups).count("this database") == 1
    with site.writer.write_lock:  # the restore would discard what is written after the backup
        site.type(*blocks(TUTORIAL, "Undo a mistake"))
    site.check("the tutorial")

    for step in PROCEDURES:
        step(site)
        site.check(step.__name__)
