"""Settings for the test project that add the tests' views to the project's pages."""

import faulthandler
import signal

from project.settings import *  # noqa: F403

ROOT_URLCONF = "tests.process.server_urls"

faulthandler.register(signal.SIGRTMIN)  # the servers use the other signals
