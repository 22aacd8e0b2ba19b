"""The decision whether two members may work together, based on the software versions and settings of both.

Each member sends these *facts* in the handshake; see :mod:`.facts`.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from ...common import files
from ...raft.member.admission import REPLACES
from ...raft.net.handshake import Hello, Mismatch
from ...raft.net.history import FACT as HISTORY
from ...sqlite.determinism.capabilities import LOCAL_TIME
from ...sqlite.determinism.stemmer import STEMMER
from ...sqlite.replay.machine import StateMachine
from ..api import NodeConfig
from ..interfaces import NodePart, Tick
from .facts import EXTENSIONS, READ_EXTENSIONS

logger = logging.getLogger("django_raftsqlite.node")

NAME = "uses.json"

REFERENCE = "reference"  # the fact that names the cluster's SQLite: empty until there is one
_OF_SQLITE = frozenset({"architecture", "sqlite", "sqlite build", "sqlite limits", "sqlite settings"})
_CLUSTER_NAME = "group"
_SHOWN = 3
"""The maximum number of options or functions that a message names. A handshake reply holds only 300 characters."""


class Agreement(NodePart):
    """A record of the C library functions that the cluster uses, and of the members that compute them differently.

    Such a function, ``sin()`` for example, can give other results on another machine. Once a write has used a
    function, it counts as used forever, since similar writes will follow. The names are stored in a file, to survive
    a restart in the middle of an upgrade. Loop thread, except for :meth:`uses` and :meth:`differing`.
    """

    def __init__(self, config: NodeConfig, machine: StateMachine) -> None:
        self._machine = machine
        self._path = config.folder / NAME
        self._mode = config.mode
        self._noted = _read(self._path)
        self._differing: dict[str, frozenset[str]] = {}

    def uses(self) -> frozenset[str]:
        """Return the C library functions that the schema or any write has used. Any thread."""
        return self._noted | self._machine.c_functions | self._machine.c_functions_of_writes

    def tick(self, _tick: Tick | None = None) -> None:
        """Save to disk the names of any C library functions that writes have used for the first time."""
        writes = self._machine.c_functions_of_writes
        if writes <= self._noted:
            return
        self._noted |= writes
        try:
            files.put(self._path, json.dumps(sorted(self._noted)) + "\n", durable=False, mode=self._mode)
        except OSError as error:
            logger.warning("%s could not be written: %s", self._path, error)

    def compare(self, here: Hello, there: Hello) -> Iterable[Mismatch]:
        """Return all differences between this node's handshake facts (``here``) and a peer's (``there``).

        Also record which C library functions the peer computes differently.
        """
        self._differing[there.source] = _unequal(_computes(here), _computes(there))
        return differences(here, there)

    def differing(self, connected: Iterable[str]) -> dict[str, str]:
        """Map each function that a connected member computes differently to that member's address. Any thread."""
        return {name: address for address in sorted(connected) for name in sorted(self._differing.get(address, ()))}


def _read(path: Path) -> frozenset[str]:
    try:
        return frozenset(map(str, json.loads(path.read_text(encoding="utf-8"))))
    except (OSError, ValueError, TypeError):
        return frozenset()


def _computes(side: Hello) -> dict[str, str]:
    """Map each C library function, and the local time conversion, to a digest of its results on the given member."""
    facts = {STEMMER: STEMMER, LOCAL_TIME: "local time"}
    return _mathematics(side) | {name: side.facts[fact] for name, fact in facts.items() if fact in side.facts}


def differences(here: Hello, there: Hello) -> Iterator[Mismatch]:
    """Yield the differences between two members' handshake facts. Each text gives the remedy, then the reason.

    Fatal differences, which keep the members from connecting, come first. A different SQLite is fatal until
    the cluster has a reference, against which the members can check their results.

    A C library function (``sin()``, the local time) with different results is fatal only if the schema or a write has
    used the function, because the next such write would produce different rows. Both sides reach the same verdict,
    since each sends the functions that it has seen in use. An unused function only causes a warning, or else any new
    base image could cause an outage. While such members are connected, a write that uses the function fails on the
    node that issues it (:meth:`Agreement.differing`), so no statement can split a cluster.

    Only facts that both sides send are compared, since older and newer versions send other facts. Extensions are the
    exception: a member that names no extensions has none.
    """
    kinds = _of_cluster_names, _of_sqlite, _of_extensions, _of_mathematics, _of_local_time, _of_stemmers, _of_others
    yield from sorted((found for kind in kinds for found in kind(here, there)), key=lambda each: not each.fatal)


def _of_others(here: Hello, there: Hello) -> Iterator[Mismatch]:
    covered = {*_OF_SQLITE, "mathematics", "local time", "uses"}
    covered |= {STEMMER, HISTORY, REFERENCE, REPLACES, _CLUSTER_NAME, EXTENSIONS, READ_EXTENSIONS}
    if "local time" in here.facts and "local time" in there.facts:
        covered.add("tz")  # two names may denote the same time zone
    for name in sorted(_unequal(here.facts, there.facts) - covered):
        advice = 'set the same OPTIONS["functions"] on both: ' if name == "functions" else ""
        text = f"{advice}{name} differs: {_on(there, there.facts[name])}, {_on(here, here.facts[name])}"
        yield Mismatch(text, fatal=bool(advice))


def cluster_name_fact(name: str) -> dict[str, str]:
    """Return the handshake fact with the cluster's name, or an empty dictionary for a cluster without a name."""
    return {_CLUSTER_NAME: name} if name else {}


def _of_cluster_names(here: Hello, there: Hello) -> Iterator[Mismatch]:
    """Yield a fatal difference if the two nodes are configured with different cluster names.

    The name keeps a node with copied settings out of the original cluster. An existing member may lack the name,
    because operators add the name to the settings node by node. A new node must have the name.
    """
    ours = here.facts.get(_CLUSTER_NAME)
    theirs = there.facts.get(_CLUSTER_NAME)
    nameless = there if ours else here
    if ours != theirs and ((ours and theirs) or nameless.fresh):
        names = " and ".join(f"{_on(side, side.facts.get(_CLUSTER_NAME, ''))}" for side in (there, here))
        yield Mismatch(f'they belong to different clusters: OPTIONS["group"] is {names}', fatal=True)


def _of_sqlite(here: Hello, there: Hello) -> Iterator[Mismatch]:
    """Yield the first difference of the two SQLites, which explains the others."""
    fatal = not any(side.facts.get(REFERENCE) for side in (here, there))
    advice = "to start a new cluster, install the same wheel of apsw on all its founders, and restart them: " * fatal
    for name in sorted(_OF_SQLITE & here.facts.keys() & there.facts.keys()):
        ours, theirs = (set(side.facts[name].split()) for side in (here, there))
        if ours != theirs:
            only_here, only_there = (" ".join(sorted(words)[:_SHOWN]) for words in (ours - theirs, theirs - ours))
            yield Mismatch(f"{advice}{name} differs: {_on(there, only_there)}, {_on(here, only_here)}", fatal)
            return


def _of_extensions(here: Hello, there: Hello) -> Iterator[Mismatch]:
    """Yield the differences in SQLite extensions. Order counts, since a later one may override an earlier one."""
    for name in (EXTENSIONS, READ_EXTENSIONS):
        ours = here.facts.get(name, "").split()
        theirs = there.facts.get(name, "").split()
        if ours != theirs:
            only_here, only_there = (
                " ".join([word for word in words if word not in others] if set(words) != set(others) else words)
                for words, others in ((ours, theirs), (theirs, ours))
            )
            yield Mismatch(
                f'load the same version with the same setup in OPTIONS["functions"] on both: {name} differ, '
                f"{_on(there, only_there)}, {_on(here, only_here)}",
                fatal=name == EXTENSIONS,
            )


def _of_mathematics(here: Hello, there: Hello) -> Iterator[Mismatch]:
    differing = _unequal(_mathematics(here), _mathematics(there))
    if not differing:
        return
    used = differing & _used(here, there)
    names = ", ".join(f"{name}()" for name in sorted(used or differing)[:_SHOWN])
    more = " and others" if len(used or differing) > _SHOWN else ""
    what = f"{names}{more}, with different last digits on {there.source:.80} than on {here.source:.80}"
    same = "the same base image, on the same type of processor"
    if used:
        yield Mismatch(f"run both on {same}: the cluster uses {what}", fatal=True)
    else:
        yield Mismatch(f"run both on {same}, before a write uses {what}")


def _of_local_time(here: Hello, there: Hello) -> Iterator[Mismatch]:
    ours = here.facts.get("local time")
    theirs = there.facts.get("local time")
    if ours is None or theirs is None or ours == theirs:
        return
    zones = [side.facts.get("tz", "unknown") for side in (there, here)]
    what = f"'localtime', which is {_on(there, zones[0])}, {_on(here, zones[1])}"
    same = "install the same time zone data" if zones[0] == zones[1] else "set the same TIME_ZONE, or TZ,"
    if LOCAL_TIME in _used(here, there):
        yield Mismatch(f"{same} on both: the cluster uses {what}", fatal=True)
    else:
        yield Mismatch(f"{same} on both, before a write uses {what}")


def _of_stemmers(here: Hello, there: Hello) -> Iterator[Mismatch]:
    ours = here.facts.get(STEMMER)
    theirs = there.facts.get(STEMMER)
    if ours is None or theirs is None or ours == theirs:
        return
    same = "install the same snowballstemmer on both"
    what = f"{_on(there, theirs)}, {_on(here, ours)}"
    if STEMMER in _used(here, there):
        yield Mismatch(f"{same}: the cluster stores its stems, and it is {what}", fatal=True)
    else:
        yield Mismatch(f"{same}, before a write uses full-text search: it is {what}")


def _used(here: Hello, there: Hello) -> set[str]:
    return {*here.facts.get("uses", "").split(), *there.facts.get("uses", "").split()}


def _mathematics(side: Hello) -> dict[str, str]:
    return dict(word.partition(":")[::2] for word in side.facts.get("mathematics", "").split())


def _unequal(ours: Mapping[str, str], theirs: Mapping[str, str]) -> frozenset[str]:
    """Return the names that both sides have, but with different values."""
    return frozenset(name for name in ours.keys() & theirs.keys() if ours[name] != theirs[name])


def _on(side: Hello, value: str) -> str:
    """Format a value and the address of the member that has the value, short enough for one log line."""
    return f"{value or 'none of that'!r:.100} on {side.source:.80}"
