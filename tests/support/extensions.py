"""A small SQLite extension that, like the ICU extension, replaces functions and registers collations through SQL."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

SOURCE = r"""
#include <string.h>
#include <sqlite3ext.h>
SQLITE_EXTENSION_INIT1

/* lower(), also for the capitals of Latin-1 */
static void fold(sqlite3_context *context, int count, sqlite3_value **values) {
    unsigned char *text = (unsigned char *)sqlite3_mprintf("%s", sqlite3_value_text(values[0]));
    for (unsigned char *at = text; *at; at++)
        if ((*at >= 'A' && *at <= 'Z') || (at > text && at[-1] == 0xC3 && *at < 0x9F)) *at += 32;
    sqlite3_result_text(context, (char *)text, -1, sqlite3_free);
}
static void seven(sqlite3_context *context, int count, sqlite3_value **values) { sqlite3_result_int(context, 7); }
static int backwards(void *unused, int left_size, const void *left, int right_size, const void *right) {
    int order = memcmp(right, left, left_size < right_size ? left_size : right_size);
    return order ? order : right_size - left_size;
}
static void load_collation(sqlite3_context *context, int count, sqlite3_value **values) {
    const char *name = (const char *)sqlite3_value_text(values[0]);
    if (sqlite3_create_collation(sqlite3_context_db_handle(context), name, SQLITE_UTF8, 0, backwards))
        sqlite3_result_error(context, "cannot register the collation", -1);
}

/* Adds functions, and replaces none. */
int adding(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    sqlite3_create_function(db, "fold", 1, SQLITE_UTF8 | SQLITE_DETERMINISTIC, 0, fold, 0, 0);
    sqlite3_create_function(db, "unmarked_load_collation", 1, SQLITE_UTF8, 0, load_collation, 0, 0);
    return sqlite3_create_function(db, "load_collation", 1, SQLITE_UTF8 | SQLITE_DIRECTONLY, 0, load_collation, 0, 0);
}
int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    adding(db, error, api);
    return sqlite3_create_function(db, "lower", 1, SQLITE_UTF8 | SQLITE_DETERMINISTIC, 0, fold, 0, 0);
}
/* Replaces what SQLite's lists show the same afterwards: a function of Django's, and a collation. */
int invisible(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
    SQLITE_EXTENSION_INIT2(api);
    sqlite3_create_function(db, "regexp", 2, SQLITE_UTF8 | SQLITE_DETERMINISTIC, 0, seven, 0, 0);
    return sqlite3_create_collation(db, "NOCASE", SQLITE_UTF8, 0, backwards);
}
"""


def build(folder: Path) -> str:
    """Compile the extension and return the library's path. Skip the test if the compiler or headers are missing."""
    if not shutil.which("cc") or not Path("/usr/include/sqlite3ext.h").exists():
        pytest.skip("needs a C compiler and SQLite's headers (libsqlite3-dev)")
    path = folder / "fold.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-x", "c", "-", "-o", path], input=SOURCE.encode(), check=True)
    return str(path)
