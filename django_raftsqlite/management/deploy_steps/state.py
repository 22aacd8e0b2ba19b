"""What a machine remembers between steps and deploys. Other releases read the same keys in ``state.json``."""

from __future__ import annotations

from typing import Literal, TypedDict

Disturbance = Literal["", "pause", "reload", "restart"]


class Settings(TypedDict, total=False):
    """Some of a release's Django settings. It is empty if they did not load."""

    module: str
    debug: bool
    static: str | None  # STATIC_ROOT, if it is within the project
    uncollected: dict[str, str]  # the digest of each static file that STATIC_ROOT lacks, or has in another version


class State(TypedDict, total=False):
    """The content of ``state.json``. Paths are absolute, except in ``ignored``."""

    # The last finished deploy
    deployed: str  # its run
    deployed_id: str  # its release
    files: dict[str, str | None]  # the digest of each installed file
    texts: dict[str, str]  # the text of the files that people edit
    kept: list[str]  # the static files that remain of the release before
    ignored: list[str]  # the shipped Python files that git ignores
    settings: Settings
    variables: dict[str, dict[str, str]]  # the owner's, "shared" and "own"
    secrets: dict[str, str]  # the digest of each variable, key and certificate
    retired: list[str]  # the digests of earlier secrets

    # The journal of an unfinished deploy
    undo: dict[str, str | None]  # for each changed path, its copy in ``previous``, or None if the path is new
    written: dict[str, list[str | None]]  # the digests that those paths were given

    # The present deploy
    id: str  # its release
    number: int  # the number of the site's last finished deploy
    finished: str  # that deploy's release
    flags: list[str]  # the checks to skip
    venv: str
    new_settings: Settings
    keep: list[str]  # the static files that will remain of the installed release
    upgrade: bool  # whether django-raftsqlite changes
    old_protocol: int  # the newest protocol of the installed django-raftsqlite
    founder: bool  # whether the machine takes part in founding the cluster
    served: bool  # whether the web server answered before the deploy
    disturbed: Disturbance  # what the deploy has last done to the service
