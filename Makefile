# Every target makes the virtual environment and installs what it needs; PYTHON chooses the interpreter.
PYTHON ?= python3
VENV := .venv
BIN := $(VENV)/bin
# $(WITH)lint is a file which says that the package is installed with its extra "lint".
WITH := $(VENV)/.with-
INSTALLED := $(WITH)test $(WITH)bench

# The simulation's seeds depend on it: the order of sets.
export PYTHONHASHSEED ?= 0
# Tests start hundreds of processes, and each would compile all that it imports.
unexport PYTHONDONTWRITEBYTECODE

# Two runs of pip must not write to one environment.
.NOTPARALLEL:
.PHONY: $(shell awk -F : '/^[a-z0-9-]+:/ { print $$1 }' Makefile)

# The second is for what newer versions of pip build packages with.
LOCKED := PIP_CONSTRAINT=constraints.txt PIP_BUILD_CONSTRAINT=constraints.txt

help:
	@awk -F ':.*  ## ' '/^##@ / { printf "%s%s\n", groups++ ? "\n" : "", substr($$0, 5) } \
	  /^[a-z0-9-]+:.*  ## / { printf "  %-18s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

$(BIN)/pip:
	$(PYTHON) -m venv $(VENV)

# pip would compile all modules, which takes minutes. Those that test hosts import from a read-only mount are compiled here.
$(WITH)%: pyproject.toml constraints.txt | $(BIN)/pip
	$(LOCKED) $(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile -e ".[$*]"
	$(BIN)/python -m compileall -q -j 0 django_raftsqlite $$(ls -d $(VENV)/lib/python*/site-packages/* | grep -E '/(django[a-z_]*|gunicorn|whitenoise)$$')
	touch $@

# One mark and its negation divide the tests; tests/conftest.py says which are slow. The other marks have targets below.
PYTEST := $(BIN)/python -m pytest --dist loadfile --no-loadscope-reorder
ORDINARY := not soak and not own_target

##@ Daily work

demo: $(WITH)demo  ## Three nodes of the shop in testproject/, with data in it. Ctrl-C stops them.
	$(BIN)/python testproject/manage.py runcluster --settings demo.settings --dir .raftsqlite/demo --run migrate --run "seed --admin admin"

test-fast: $(WITH)test-quick  ## Only the unit tests of `make test`.
	$(PYTEST) tests/unit -m "not slow" --numprocesses $(or $(JOBS),2)

test: $(WITH)test-quick  ## Most of the tests, in a few minutes. JOBS=3 files run at a time.
	$(PYTEST) -m "not slow and $(ORDINARY)" --numprocesses $(or $(JOBS),3) --durations 10

lint: $(WITH)lint $(WITH)test-quick  ## ruff, the limits of complexity, mypy and hadolint.
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/python -m tests.readability
	$(BIN)/mypy
	$(BIN)/hadolint deploy/docker/Dockerfile

docs: $(WITH)docs $(WITH)metrics  ## The documentation, into docs/_build; any warning is an error.
	$(BIN)/python docs/generate_commands.py
	$(BIN)/python docs/generate_api.py
	$(BIN)/python docs/generate_metrics.py
	$(BIN)/python docs/generate_packages.py
	$(BIN)/python -m sphinx --fail-on-warning --keep-going --quiet --builder html docs docs/_build

##@ More tests (.ci/run is all that must pass, and .ci/rest runs what it leaves out)

test-slow: $(INSTALLED)  ## The other tests of CI, JOBS=4 files at a time: real processes, the simulation, a choice of Django's own tests. SHARD=2/4 runs a quarter.
	$(PYTEST) -m "slow and $(ORDINARY)" --numprocesses $(or $(JOBS),4) --durations 25 $(if $(SHARD),--shard=$(SHARD))

test-rest: $(INSTALLED)  ## The tests with the mark "soak", which CI has no time for. JOBS=3.
	$(PYTEST) -m "soak and not own_target" --numprocesses $(or $(JOBS),3) --durations 25

test-seeds: $(INSTALLED)  ## The random tests of CI with a new seed, or with SEED=17. JOBS=3.
	RAFTSQLITE_SEED=$(or $(SEED),$(RAFTSQLITE_SEED),$(shell date +%s)) $(PYTEST) -m "random and $(ORDINARY)" --numprocesses $(or $(JOBS),3)

test-big: $(INSTALLED)  ## Transactions of the largest size that is allowed.
	RAFTSQLITE_BIG=1 $(BIN)/python -m pytest tests/process/test_big.py -m own_target

test-network: $(INSTALLED)  ## Three machines with TLS under faults of the kernel's network: SECONDS=300, SEED=17. Needs root, iproute2 and nftables.
	unshare --net sh -ec 'nft list ruleset; tc qdisc show'  # fail here, because the tests would be skipped
	RAFTSQLITE_SOAK_SECONDS=$(or $(SECONDS),300) RAFTSQLITE_SEED=$(or $(SEED),$(RAFTSQLITE_SEED)) $(BIN)/python -m pytest tests/process/test_network.py --quiet --capture=no

real-deploy: $(INSTALLED)  ## The tutorial and deploy.sh on Debian hosts with real systemd, sshd and pip. Needs root and mmdebstrap.
	RAFTSQLITE_DEBIAN=$${TMPDIR:-/tmp}/raftsqlite-debian $(BIN)/python -m pytest tests/process/test_real_team.py tests/process/test_real_systemd.py --quiet --capture=no

storages: $(INSTALLED)  ## Backups and the archive on S3, Google Cloud Storage and Azure, as emulated on loopback. Needs npm, for Azurite.
	npm install --prefix .cache/azurite --no-audit --no-fund --loglevel error azurite@3.37.0
	$(BIN)/python -m pytest tests/unit/ops/test_object_stores.py

runbook: $(INSTALLED)  ## docs/runbook.md from top to bottom on loopback, all members moved: the longest pause of each step is printed.
	RAFTSQLITE_SOAK_SECONDS=60 $(BIN)/python -m pytest tests/process/test_runbook.py --quiet --capture=no

full-disks: $(INSTALLED)  ## Three equal disks of 200 MB fill by inserts, by an import and by uploads. Needs root.
	DISK_MEGABYTES=200 ROW_BYTES=4000 $(BIN)/python -m pytest tests/process/test_filling_disks.py --quiet --capture=no

versions: $(WITH)test-quick  ## The unit tests with the oldest, then with the newest APSW and Django that pyproject.toml admits.
	$(BIN)/python -m tests.versions

# The simulation replaces its process's clock, so it must run before the unit tests that leave a node open.
# Naming the files includes those that no test imports, and leaves out the older releases that tests run.
SOURCES = $$(find django_raftsqlite -name "*.py")

coverage: $(INSTALLED) $(WITH)coverage  ## The lines and branches that no test reaches, in any process: TESTS=tests/unit/core/raft JOBS=2.
	rm -rf .cache/coverage
	RAFTSQLITE_DEADLINE_FACTOR=$${RAFTSQLITE_DEADLINE_FACTOR:-4} $(BIN)/coverage run -m pytest --dist loadfile --no-loadscope-reorder \
	  -m "$(ORDINARY)" --numprocesses $(or $(JOBS),2) $(TESTS); status=$$?; \
	  $(BIN)/coverage combine --quiet && $(BIN)/coverage report $(SOURCES) && $(BIN)/coverage html $(SOURCES) && exit $$status

##@ Random runs

simulate: $(WITH)test-quick  ## The deterministic simulation: SEEDS=5000 START=0 JOBS=2 SHOP=1 LEASES=1 LOCKS=1 SQLITES=1; SEED=17 TRACE=1 for one of them.
	$(BIN)/python -m tests.simulation $(if $(SHOP),--shop) $(if $(LOCKS),--lock-manager) $(if $(SQLITES),--sqlite-versions) $(if $(LEASES),--leases) $(if $(SEED),--seed $(SEED) $(if $(TRACE),--trace),\
	  --seeds $(or $(SEEDS),1000) --start $(or $(START),0) --jobs $(or $(JOBS),2))

histories: $(WITH)test-quick  ## The simulation with random priorities, and with random mistakes of operators: SEEDS=200 START=0.
	$(BIN)/python -m tests.simulation.priorities --seeds $(or $(SEEDS),200) --start $(or $(START),0)
	$(BIN)/python -m tests.simulation.histories --seeds $(or $(SEEDS),200) --start $(or $(START),0) --jobs 2

interruptions: $(INSTALLED)  ## A signal's exception at random points of the package: SEEDS=5000 START=0.
	$(BIN)/python -m tests.interruptions --seeds $(or $(SEEDS),5000) --start $(or $(START),0)

ORACLE = $(BIN)/python -m tests.oracle $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),2000) --start $(or $(START),0)) $(if $(COMPATIBILITY),--compatibility)

oracle: $(INSTALLED)  ## Random interleavings of transactions at READ COMMITTED, then of busy ones, compared with PostgreSQL: SEEDS=2000 START=0 COMPATIBILITY=1 CROWD=1, or SEED=17.
	$(ORACLE) $(if $(CROWD),--crowd)
	$(if $(CROWD),,$(ORACLE) --busy)

QUERIES = $(BIN)/python -m tests.queries $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),50000) --start $(or $(START),0)) $(if $(ONLY),--only $(ONLY)) $(if $(COSTS),--costs)

queries: $(INSTALLED)  ## Random ORM queries with "compatibility": "postgresql", without and with "collation", compared with PostgreSQL: SEEDS=50000 START=0 ONLY=text, or SEED=17. COSTS=1 compares their work with and without the shortcuts.
	$(QUERIES)
	$(QUERIES) --collation en_US

SQL_MODEL = $(BIN)/python -m tests.queries.sql_model $(if $(SEED),--seed $(SEED),--seeds $(or $(SEEDS),5000) --start $(or $(START),0)) $(if $(ONLY),--only $(ONLY))

sql-model: $(INSTALLED)  ## Random raw SQL and own expressions, without and with "collation", compared with PostgreSQL: SEEDS=5000 START=0 ONLY=window, or SEED=17.
	$(SQL_MODEL)
	$(SQL_MODEL) --collation en_US

search-answers: $(INSTALLED)  ## The functions of search and trigrams on random input, compared with PostgreSQL: SEEDS=10000. TEXTS=django/docs adds paragraphs.
	$(BIN)/python -m tests.support.search_comparison $(or $(SEEDS),10000) $(TEXTS)

# Under root, the server runs as another user, who must be able to read this folder.
POSTGRESQL_18 ?= $(CURDIR)/$(VENV)/postgresql-18
postgresql-18: export POSTGRESQL_BIN = $(POSTGRESQL_18)/bin
postgresql-18: $(INSTALLED)  ## The tests of raft copy, and make queries, against PostgreSQL 18 from conda-forge. Needs micromamba.
	test -x $(POSTGRESQL_BIN)/initdb || micromamba create -y -q -p $(POSTGRESQL_18) -c conda-forge postgresql=18
	$(BIN)/python -m pytest tests/process/test_copy*.py
	$(MAKE) queries

soak: $(INSTALLED)  ## For hours: more seeds (RAFTSQLITE_SOAK_SEEDS), longer faults (RAFTSQLITE_SOAK_SECONDS) and more log-ins (RAFTSQLITE_SOAK_LOGINS).
	$(BIN)/python -m tests.simulation --seeds $${RAFTSQLITE_SOAK_SEEDS:-2000} --start $${RAFTSQLITE_SOAK_START:-100000} --jobs 2
	$(BIN)/python -m tests.simulation.priorities --seeds $${RAFTSQLITE_SOAK_SEEDS:-200} --start $${RAFTSQLITE_SOAK_START:-100000}
	$(BIN)/python -m tests.simulation.histories --seeds $${RAFTSQLITE_SOAK_SEEDS:-2000} --start $${RAFTSQLITE_SOAK_START:-100000} --jobs 2
	RAFTSQLITE_SOAK_SECONDS=$${RAFTSQLITE_SOAK_SECONDS:-60} $(BIN)/python -m pytest tests/process tests/cluster tests/fuzz tests/unit tests/queries/test_indexes.py tests/queries/test_random_undeclared.py tests/simulation/test_distances.py tests/simulation/test_upgrades.py --timeout 1800
	$(BIN)/python -m pytest tests/simulation tests/oracle -m soak
	RAFTSQLITE_LOGINS=$${RAFTSQLITE_SOAK_LOGINS:-10000} $(BIN)/python -m pytest tests/unit/services/test_cache_sessions.py --timeout 3600

##@ Other projects on this backend

django-slice: $(INSTALLED)  ## A choice of Django's own tests, three ways and in both setups, on Django 5.2 and 6.1.
	$(BIN)/python -m pytest tests/django_suite

DJANGO ?= 6.1
SUITE = $(BIN)/python -m tests.django_suite --django $(DJANGO) $(if $(SUITE_PYTHON),--python $(SUITE_PYTHON))

django-suite: $(INSTALLED)  ## Django's own tests on this backend: DJANGO=5.2 LABELS="queries" NODES=3 ATTACHED=1 PARALLEL=2 RATIO=1 ISOLATION="read committed" SETUP=postgresql
	$(SUITE) $(if $(LABELS),--labels "$(LABELS)") --nodes $(or $(NODES),1) --parallel $(or $(PARALLEL),1) \
	  $(if $(ATTACHED),--attached) $(if $(RATIO),--ratio) $(if $(ISOLATION),--isolation-level "$(ISOLATION)") \
	  $(if $(SETUP),--setup $(SETUP))

django-suite-views: $(INSTALLED)  ## A part of them on private views, where production runs its transactions, and a TestCase does not.
	RAFTSUITE_ON_VIEWS=1 $(BIN)/python -m tests.django_suite --django 5.2 --setup postgresql \
	  --labels "basic bulk_create delete get_or_create many_to_many select_for_update transactions update"

django-baseline: $(INSTALLED)  ## Run them on django.db.backends.sqlite3 and keep the result, which django-suite compares with.
	$(SUITE) --baseline --refresh --parallel $(or $(PARALLEL),1)

postgres-tests: $(INSTALLED)  ## Django's own tests of arrays, aggregates, search, trigrams and unaccent: DJANGO=5.2 LABELS="array.TestQuerying"
	$(BIN)/python -m tests.django_suite.postgres_tests --django $(DJANGO) $(LABELS)

third-party: $(INSTALLED)  ## The tests of Django REST framework, django-filter, channels_redis and five task packages on this backend, and Django's and Wagtail's tests of files. Needs Python 3.12, too.
	$(BIN)/python -m tests.django_suite.third_party
	$(BIN)/python -m tests.django_suite.uploads

packages: $(INSTALLED)  ## The main job of each package in docs/packages.md, beside PostgreSQL, and then orm-packages. PACKAGES="wagtail huey" runs only those jobs.
	$(BIN)/python -m tests.packages $(PACKAGES)
	$(if $(PACKAGES),,$(MAKE) orm-packages)

orm-packages: $(INSTALLED)  ## The tests of ten packages that extend the ORM, beside PostgreSQL: PACKAGES="django-cte". Needs Debian's apt.
	$(BIN)/python -m tests.django_suite.orm_packages $(PACKAGES)

django-redis: $(INSTALLED)  ## The tests of django-redis's everyday methods, on GroupCache.
	$(BIN)/python -m tests.django_suite.django_redis

http-clients: $(INSTALLED)  ## The test suites of rqlite's clients that PyPI has, against the HTTP API of three nodes. Needs the ports 4001, 4003, 4005 and 1234.
	$(BIN)/python -m tests.http_clients

schemas: $(INSTALLED)  ## The migrations of Wagtail and contrib: the same schema as on sqlite3, with a quarter of the table rebuilds at most.
	$(BIN)/python -m tests.django_suite.schemas

oscar: $(INSTALLED)  ## django-oscar's checkout with ATOMIC_REQUESTS on three nodes: one order for each of PURCHASES=200 payments.
	$(BIN)/python -m tests.django_suite.oscar --purchases $(or $(PURCHASES),200)

wagtail-trip: $(INSTALLED)  ## A Wagtail site goes from PostgreSQL to three nodes and back, as the manual says, and every table is compared.
	$(BIN)/python -m tests.django_suite.wagtail_trip

##@ Benchmarks

# These serve the requests of Oscar and Wagtail, which the tests' environment lacks.
REAL_SITES = $(filter real endurance kills,$(NAME))$(filter --real,$(ARGS))

bench: $(INSTALLED)  ## One benchmark, by its folder in benchmarks/: NAME=wide ARGS="--only bulk". ARGS=--help describes it. The default is NAME=site, which needs root.
	$(if $(REAL_SITES),$(BIN)/python -m pip install --quiet -c constraints.txt -r benchmarks/real/requirements.txt)
	$(if $(filter --dqlite,$(ARGS)),$(BIN)/python -m pip install --quiet dqlite-dbapi==0.8.0)
	$(BIN)/python -m benchmarks.$(or $(NAME),site) $(ARGS)

##@ Maintenance

install: $(WITH)test,bench,lint,docs,package  ## What any of the tests and checks needs, in one run of pip.
	touch $(addprefix $(WITH),demo test-quick test bench lint docs package)

lock:  ## The newest releases that pyproject.toml admits, for all versions of Python, into constraints.txt.
	$(PYTHON) -m venv .cache/lock
	.cache/lock/bin/python -m pip install --quiet --disable-pip-version-check uv
	UV_CUSTOM_COMPILE_COMMAND="make lock" .cache/lock/bin/uv pip compile --quiet --upgrade --universal --python-version 3.11 \
	  --all-extras --group lock --no-annotate --output-file constraints.txt pyproject.toml

package: $(WITH)package  ## Wheel and sdist into dist/, checked; the wheel is installed and used in an empty environment.
	rm -rf dist
	$(LOCKED) $(BIN)/python -m build --quiet
	$(BIN)/python -m twine check --strict dist/*
	$(BIN)/python -m tests.package dist

pictures: $(INSTALLED)  ## The pictures of the admin page, into docs/images. Needs Chromium.
	RAFTSQLITE_SCREENSHOTS=1 $(BIN)/python -m pytest tests/process/test_admin_page.py::test_pictures_of_the_page

clean:  ## Remove the virtual environment, the caches and all that was built.
	rm -rf $(VENV) .raftsqlite .cache .hypothesis .mypy_cache .pytest_cache .ruff_cache docs/_build dist
