"""``python -m tests.django_suite.uploads``: Django's and Wagtail's tests of files, on GroupStorage and on disk.

A test may fail on GroupStorage alone only if :data:`EXPLAINED` says why.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from dataclasses import replace
from fnmatch import fnmatchcase
from pathlib import Path

from .environment import Environment, Missing, django_environment, find_interpreter, own_dependencies
from .suite import ONE_NODE, OVERLAY, SQLITE3, run_tests
from .verdict import Baseline, compare, describe

WAGTAIL = "8.1.1"
OPTIONS = ("--settings=raftsuite.uploads_settings", "--parallel=1", "--noinput", "-v0")

EXPLAINED = {
    "they call path(), or read the storage's location": """
        test_callable_function_storage_file_field test_empty_location test_setting_changed FileStoragePermissions.*
        test_file_get_accessed_time test_file_get_created_time test_file_get_modified_time test_file_path
        test_file_methods_pathlib_path test_file_storage_preserves_filename_case test_delete_deletes_directories
        test_is_stored_locally test_sendfile_dummy_backend test_get_with_redirect_action
        test_get_missing_source_image_file
    """,
    "they look at the disk, or change it, behind the storage's back": """
        FileSaveRaceConditionTest.* FileStoragePathParsing.* test_file_save_broken_symlink test_file_save_with_path
        test_file_save_without_name test_listdir test_makedirs_race_handling test_remove_race_handling
        test_save_overwrite_behavior_temp_file test_removing_temporary_file_after_save
        test_reopen_based_on_storage_that_is_dynamically_set
    """,
    "without path(), Wagtail opens and closes a second file, and not the field's own": """
        TestGetWillowImage.test_closes_image TestGetWillowImage.test_closes_image_on_exception
    """,
    "without path(), Wagtail spells the header Content-Disposition differently": """
        TestServeView.test_content_disposition_header TestServeView.test_inline_content_disposition_header
    """,
    "they overwrite by FileSystemStorage's deprecated OS_OPEN_FLAGS, not by allow_overwrite": """
        *OSOpenFlagsTests.test_save_overwrite_behavior *OSOpenFlagsTests.test_save_doesnt_close
        *OSOpenFlagsWarningTests.*
    """,
    "a directory is only the beginning of names, as on S3": """
        MemoryStorageIOTests.test_delete test_file_node_cannot_have_children test_open_dir_as_file
        test_directory_times_changing_after_file_*
    """,
    "a file has one time, and changes only if it was opened for writing": """
        MemoryStorageTimesTests.test_file_accessed_time MemoryStorageTimesTests.test_file_created_time
    """,
    "they expect another class's name, or an error if base_url is None": """
        InMemoryStorageTests.test_deconstruction StorageHandlerTests.test_defaults
        test_base_url MemoryStorageIOTests.test_url
    """,
}
"""The accepted reasons for a failure, each with patterns for the ends of the affected tests' names."""


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.django_suite.uploads", description=__doc__)
    labels = ["file_storage", "wagtail.images", "wagtail.documents"]
    parser.add_argument("labels", nargs="*", default=labels, metavar="label", help=f"default: {' '.join(labels)}")
    parser.add_argument("--django", default="5.2", help="default: 5.2")
    options = parser.parse_args()
    of_wagtail = [label for label in options.labels if label.startswith("wagtail.")]
    of_django = [label for label in options.labels if label not in of_wagtail]
    passed = True
    try:
        if of_django:
            environment, source, _ = django_environment(options.django, None)
            passed &= _compare(environment, ["runtests.py", *OPTIONS, *of_django], source / "tests")
        if of_wagtail:
            environment = wagtail_environment(options.django)
            # Some tests open images by a relative path that begins with "wagtail/".
            packages = environment.folder / f"lib/python{environment.interpreter.name}/site-packages"
            passed &= _compare(environment, ["-m", "django", "test", "--keepdb", *OPTIONS, *of_wagtail], packages)
    except Missing as error:
        sys.exit(str(error))
    return 0 if passed else 1


def wagtail_environment(django: str) -> Environment:
    """Return an environment with Wagtail and its tests' requirements, after migrating Wagtail's test site.

    Wagtail's wheel contains the tests.
    """
    environment = Environment(find_interpreter(None, django), f"wagtail-django{django}")
    environment.make()
    needed = [f"wagtail=={WAGTAIL}", "factory-boy", "freezegun", "Jinja2", "python-dateutil", "tblib"]
    environment.install([f"Django=={django}.*", *own_dependencies(), *needed])
    environment.install_package()
    stamp = environment.folder / f".migrated-{WAGTAIL}"
    if not stamp.exists():
        variables = {**os.environ, **SQLITE3.environment(environment.folder), "PYTHONPATH": str(OVERLAY)}
        migrate = [environment.python, "-m", "django", "migrate", OPTIONS[0], "--run-syncdb", "-v0"]
        subprocess.run(migrate, env=variables, check=True)
        stamp.touch()
    return environment


def _compare(environment: Environment, command: list[str], folder: Path) -> bool:
    baseline = Baseline.of(run_tests(environment, command, folder, SQLITE3))
    if unloaded := [name for name in baseline.failing if "_FailedTest" in name]:
        raise Missing(f"these tests cannot be imported: {unloaded}")
    ours = run_tests(environment, command, folder, ONE_NODE)
    different = {*ours["failures"], *ours["errors"]} - baseline.failing
    explained: set[str] = set()
    for reason, ends in EXPLAINED.items():
        names = {name for name in different for end in ends.split() if fnmatchcase(name.split()[0], f"*.{end}")}
        if names:
            print(f"{len(names)} explained: {reason}")
        explained |= names
    verdict = compare(ours, replace(baseline, failing=baseline.failing | explained))
    print(describe(ours, baseline, verdict), flush=True)
    return verdict.passed


if __name__ == "__main__":
    sys.exit(main())
