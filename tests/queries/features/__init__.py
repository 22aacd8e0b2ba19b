"""The families of templates. Importing this package adds the templates and tables of every module in it.

A new module makes a ``Family`` and adds templates, to the symbols of ``base.py`` or to its own. It may add a table
with ``add_table()``, names with ``NAMES.update()``, and accepted differences with ``differences.listed()``.
"""

import pkgutil
from importlib import import_module

for _name in sorted((each.name for each in pkgutil.iter_modules(__path__)), key=lambda name: (name != "base", name)):
    import_module(f"{__name__}.{_name}")
