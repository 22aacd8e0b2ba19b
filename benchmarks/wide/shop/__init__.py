"""The shop whose models the calls use."""
