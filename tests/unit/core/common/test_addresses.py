"""Addresses are "host:port"; of those in use already less is asked than of new ones."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.common.addresses import parse_address, split_address


@pytest.mark.parametrize("address", ["", "host", ":1", "host:", "host:0", "host:65536", "host:x", "host:-1", "[]:5"])
def test_what_is_not_host_and_port_is_refused(address: str) -> None:
    """An address is host:port."""
    with pytest.raises(ValueError, match="host:port"):
        split_address(address)


def test_addresses_are_split_at_the_last_colon() -> None:
    """IPv6 addresses stand in brackets."""
    assert split_address("db1.example:7100") == ("db1.example", 7100)
    assert split_address("[::1]:7100") == ("::1", 7100)


@pytest.mark.parametrize("address", ["old host:7100", "::1:7100", "-db1:7100"])
def test_an_address_that_a_group_has_already_is_read_though_a_new_one_would_be_refused(address: str) -> None:
    """The log keeps it, and every node has to read that."""
    assert isinstance(parse_address(address), str)
    assert split_address(address)[1] == 7100
