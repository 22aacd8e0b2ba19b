"""Settings for the test project with django-ox, taken from the example in docs/jobs.md, with shorter intervals."""

import re
from pathlib import Path

from project.settings import *  # noqa: F403
from project.settings import INSTALLED_APPS

_page = (Path(__file__).parents[2] / "docs" / "jobs.md").read_text()
_names = {"INSTALLED_APPS": [*INSTALLED_APPS]}
exec(next(code for code in re.findall(r"```python\n(.*?)```", _page, re.DOTALL) if "django_ox" in code), _names)

INSTALLED_APPS, TASKS = _names["INSTALLED_APPS"], _names["TASKS"]
_options = TASKS["default"]["OPTIONS"]
_options |= {"LOCK_TIMEOUT": 10, "BACKOFF_INITIAL": 1}
_options["SCHEDULES"]["nightly"] |= {"task": "tests.process.jobs.tick", "cron": "* * * * *"}
