"""The shared parts of the verbs that back up, restore and drill."""
