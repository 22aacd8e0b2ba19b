"""Runs the tests of channels_redis' layer on ours."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import django
import pytest
from channels_redis import core
from django.conf import settings

from django_raftsqlite.channels import GroupLayer

ABOUT_REDIS = {
    "test_default_group_key_format",
    "test_custom_group_key_format",
    "test_receive_buffer_respects_capacity",
}


class Layer(GroupLayer):
    """Ours, with the names that only concern Redis' connections."""

    def __init__(self, hosts: Any = None, **config: Any) -> None:
        super().__init__(**config)

    async def close_pools(self) -> None:
        """There are none."""

    @property
    def client_prefix(self) -> str:
        """What the channels of this process have in common. The test asks for it within a running loop."""
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(asyncio.run, self.new_channel()).result().partition("!")[0]


def pytest_configure() -> None:
    settings.configure(DATABASES={"default": {}})
    django.setup()
    core.RedisChannelLayer = Layer


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.name in ABOUT_REDIS:
            item.add_marker(pytest.mark.skip(reason="looks into Redis' keys or the layer's private buffer"))
