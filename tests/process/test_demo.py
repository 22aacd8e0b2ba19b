"""`make demo` in a real browser: what is done on one node is seen on another, also while the leader is killed."""

from __future__ import annotations

import json
import os
import re
import signal

import pytest
from playwright.sync_api import expect, sync_playwright

from tests.support.ports import free_range

from .chromium import CHROMIUM, TIMEOUT_MS
from .cluster import wait_until
from .running import NODES, TESTPROJECT, Runcluster

pytestmark = [
    pytest.mark.soak,
    pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium on this machine"),
    pytest.mark.timeout(280),
]

SVG = b"""<svg xmlns="http://www.w3.org/2000/svg" width="77" height="33"><script>window.ran = true</script></svg>"""


@pytest.fixture
def demo(tmp_path):
    arguments = ["--settings", "demo.settings", "--dir", str(tmp_path), "--noreload", "--no-restart"]
    seed = ["--run", "migrate", "--run", "seed --orders 3"]
    cluster = Runcluster(TESTPROJECT, free_range(4 * NODES), *arguments, *seed)
    try:
        cluster.wait_for(r"\| ready: ")
        yield cluster
    finally:
        cluster.close()


@pytest.fixture
def browser():
    with sync_playwright() as playwright:
        arguments = ["--no-sandbox", "--disable-background-networking"]
        made = playwright.chromium.launch(executable_path=CHROMIUM, args=arguments)
        yield made
        made.close()


def test_pictures_orders_tasks_and_the_cache_are_shared_and_outlive_the_leader(demo, browser):
    def visit(node, path):
        page = browser.new_page(
            viewport={"width": 390, "height": 800}, base_url=f"http://127.0.0.1:{demo.port + node - 1}"
        )
        page.set_default_timeout(TIMEOUT_MS)
        page.on(
            "websocket", lambda socket: socket.on("framereceived", lambda frame: frames.append(json.loads(frame)))
        )
        page.goto(path)
        expect(page.locator(".served")).to_be_in_viewport()
        expect(page.locator(".served")).to_contain_text(demo.raft_address(node))
        assert page.evaluate("document.documentElement.scrollWidth") == 390
        return page

    def counted(page):
        page.goto("/?category=Planners")
        return page.locator(".best small").first.inner_text()

    frames = []
    pids, leader = demo.ready(), demo.leader()
    first, second = (node for node in pids if node != leader)
    buyer, watcher = visit(first, "/"), visit(second, "/orders/")
    expect(watcher.locator("#live")).to_have_text("Live.", timeout=TIMEOUT_MS)

    picture = {"name": "my ink.svg", "mimeType": "image/svg+xml", "buffer": SVG}
    buyer.locator("input[type=file]").first.set_input_files(picture)
    expect(buyer.locator(".message")).to_contain_text("has a new picture", timeout=TIMEOUT_MS)
    visitor = visit(second, "/")
    visitor.wait_for_function("document.querySelector('img').naturalWidth == 77")
    source = visitor.locator("img").first.get_attribute("src")
    wait_until("each node counts the bestsellers itself", lambda: counted(buyer) == counted(visitor), 60)
    visitor.goto(source)
    assert visitor.evaluate("[window.ran, window.origin]") == [None, "null"]

    names = [f"<b>customer {number}</b>" for number in range(8)]
    for number, name in enumerate(names):
        buyer.goto("/?category=Planners")
        buyer.get_by_label("Your name").first.fill(name)
        if number == 3:
            os.kill(pids[leader], signal.SIGKILL)
        buyer.get_by_role("button", name="Buy").first.click()
        expect(buyer.locator(".message")).to_contain_text(f"Thank you, {name}", timeout=TIMEOUT_MS)

    expect(watcher.locator(".customer").first).to_have_text(names[-1], timeout=TIMEOUT_MS)
    assert watcher.locator(".customer").all_inner_texts()[: len(names)] == names[::-1]
    expect(watcher.locator(".task").first).to_contain_text("Packed by", timeout=TIMEOUT_MS)
    placed = [re.search(r"customer (\d+)", frame["html"])[1] for frame in frames if frame["event"] == "placed"]
    assert placed == [str(number) for number in range(len(names))]
    assert watcher.evaluate("document.documentElement.scrollWidth") == 390

    def followed():
        buyer.goto("/")
        return buyer.locator("#low small").inner_text()

    wait_until(followed, lambda: "update of" in followed() and demo.raft_address(leader) not in followed(), 60)
    assert not [line for line in demo.lines if "Traceback" in line]
