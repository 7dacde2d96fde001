# `make help` describes the targets. They use venv/, which is created on demand.
PYTHON ?=# the Python for venv/; by default python3, or another on PATH if that one cannot serve
PORT ?=
ARGS ?=# more options for `up`, such as --reload
JOBS ?= 6# parallel test workers; more than the cores, because many tests wait on subprocesses
TESTS ?=# only these test files or folders
MARK ?=# only the tests with this mark
AREA ?=# only the tests of this area of tests/areas.txt
SINCE ?=# only the areas of what has changed since this commit
PART ?=# only one share of the test files, such as 2/4
GATE ?=# with 1, only the tests of tests/gate.txt
UV ?= uv# the installer, fetched if it is missing; `make UV=` uses pip
BIN := venv/bin
# A worker takes whole files, so a module's fixtures are built once. tests/support/session.py orders the files.
# A crashed worker ends the run: with whole files, xdist can wait forever after it has replaced one.
PARALLEL = -n $(JOBS) --dist loadfile --no-loadscope-reorder --max-worker-restart=0
SELECTION = $(if $(AREA),--area=$(AREA)) $(if $(SINCE),--since='$(SINCE)') $(if $(PART),--part=$(PART)) $(if $(filter-out 0,$(GATE)),--gate)
PYTEST = $(BIN)/python -m pytest $(PARALLEL) $(SELECTION) -rfEs $(TESTS)
# The quick tests' files are short, so a fixed share for each worker is even enough, and each file is collected once.
SPLIT = $(if $(filter-out 0,$(ALL))$(findstring .py,$(TESTS)),,--dist each --split-files)
QUICK = (smoke or not extended)
COMPILE = $(BIN)/uv pip compile --quiet --universal --custom-compile-command 'make lock' $(UPGRADE)
LOCK = $(COMPILE) --python-version 3.14 --generate-hashes --annotation-style line --emit-build-options

# Message language, chosen as in comun/i18n/language.py. Usage: $(call say,en español,in English); $(,) is a comma.
, := ,
ASKED := $(subst :, ,$(LANGUAGE):$(LC_ALL):$(LC_MESSAGES):$(LANG))
SPOKEN := $(firstword $(filter es en,$(foreach each,$(ASKED),$(firstword $(subst _, ,$(subst ., ,$(each)))))) es)
say = $(if $(filter en,$(SPOKEN)),$(2),$(1))

.DEFAULT_GOAL := help
.PHONY: help docs tables run test tests test-extended test-windows test-unit coverage mutants lint bench assets tour catalogues faults evidence lock sbom clean FORCE

help: ## Muestra esta lista | Shows this list
	@grep -E '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## /\1|/' | while IFS='|' read -r name es en; do \
		printf '  make %-13s %s\n' "$$name" "$${$(SPOKEN)# }"; done

run: venv/.requirements ## Arranca toda la suite (make run PORT=8080 elige otro puerto); Ctrl-C la detiene de forma ordenada| Starts the whole suite (make run PORT=8080 chooses another port); Ctrl-C stops it gracefully
	@exec $(BIN)/python -m experimento up $(if $(PORT),--port $(PORT)) $(ARGS)

# Allow bytecode caching: the tests start thousands of processes, and each would otherwise recompile the program.
test test-extended test-unit coverage faults evidence docs: export PYTHONDONTWRITEBYTECODE :=

test: venv/.requirements-dev ## Ejecuta las pruebas rápidas (AREA=proof, solo un tema; ALL=1, también las de test-extended)| Runs the quick tests (AREA=proof: one area; ALL=1: also those of test-extended)
	@exec $(PYTEST) $(SPLIT) -m "not slow$(if $(filter-out 0,$(ALL)),, and $(QUICK))$(if $(MARK), and $(MARK))"

tests: test # otherwise make finds the folder, and reports success

# These tests start many processes. More workers are no faster, and starve them (docs/contributing/testing.md).
test-extended: JOBS = 4
test-extended: venv/.requirements-dev ## Ejecuta las demás pruebas, con otros brokers, bases de datos y aplicaciones (SINCE=commit, solo los temas de lo que cambió)| Runs the other tests, with other brokers, databases and applications (SINCE=commit: only the areas of what has changed)
	@exec $(PYTEST) -m "not slow and not $(QUICK)$(if $(MARK), and $(MARK))"

test-windows: venv/.requirements-dev ## Ejecuta las pruebas de Windows bajo Wine (como root, en Debian)| Runs the Windows tests under Wine (as root, on Debian)
	@exec $(BIN)/python -m tests.windows.wine $(TESTS)

test-unit: venv/.requirements-dev ## Ejecuta solo las pruebas unitarias: sin broker| Runs the unit tests only: no broker
	@exec $(BIN)/python -m pytest tests/unit $(wildcard celery_proof/tests/unit) -n auto

coverage: venv/.requirements-dev ## Ejecuta las pruebas (como ALL=1) y muestra las líneas sin cubrir| Runs the tests (as with ALL=1) and shows uncovered lines
	@$(BIN)/python -m coverage erase
	@ended=0; $(BIN)/python -m coverage run -m pytest -m "not slow" $(PARALLEL) || ended=$$?; \
		$(BIN)/python -m coverage combine --quiet; $(BIN)/python -m coverage report; exit $$ended

mutants: venv/.requirements-dev ## Ejecuta pruebas de mutación del núcleo y lista los mutantes que sobreviven (una muestra; ALL=1, todos)| Runs mutation tests on the core and lists surviving mutants (a sample; ALL=1: all)
	@exec nice -n 15 $(BIN)/python -m tools.mutants $(if $(filter-out 0,$(ALL)),--sample 0) $(if $(SEED),--seed $(SEED)) $(FILES)

lint: venv/.requirements-dev ## Revisa estilo, tipos e importaciones: ruff, mypy, import-linter y hadolint| Checks style, types and imports: ruff, mypy, import-linter and hadolint
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	$(BIN)/lint-imports --no-cache
	$(BIN)/hadolint Dockerfile

bench: venv/.requirements-dev ## Mide el rendimiento: las cifras del README| Runs the benchmarks behind the README's figures
	@exec $(BIN)/python -m benchmarks

assets: venv/.requirements-dev ## Regenera las capturas del README y del manual ejecutando el programa| Regenerates the screenshots of the README and the manual by running the program
	@exec $(BIN)/python -m assets.make_assets

tour: ## Muestra la ruta de la página de arquitectura| Prints the path of the architecture page
	@echo docs/architecture.md

catalogues: venv/.requirements-dev ## Extrae los textos traducibles a comun/i18n/locale y compila los catálogos| Extracts translatable messages to comun/i18n/locale and compiles the catalogues
	@exec $(BIN)/python -m tools.catalogues

tables: venv/.requirements-dev ## Regenera las tablas del manual a partir del código| Regenerates the manual's tables from the code
	@exec $(BIN)/python -m tools.reference

# One test at a time: the pages show times, which a busy machine would stretch.
docs: tables ## Regenera las tablas del manual y la salida de sus órdenes (PAGES=alerts,targets: solo esas páginas)| Regenerates the manual's tables and the output of its commands (PAGES=alerts,targets: only those pages)
	@exec $(BIN)/python -m pytest tests/acceptance $(wildcard celery_proof/tests/acceptance) -m page --write-docs --pages "$(PAGES)"

faults: venv/.requirements-dev ## Ejecuta las pruebas de horas: más versiones, semillas y tamaños, y la tabla de fallos| Runs the tests that take hours: more versions, seeds and sizes, and the fault table
	@exec $(BIN)/python -m pytest -m "slow or recorded" --live -rP $(TESTS)

evidence: venv/.requirements-dev ## Graba de nuevo la evidencia de las aplicaciones generadas que juzga make test| Records again the evidence of the generated applications that make test judges
	@RECORD=1 SEEDS=0-7,11,30,56,88 $(BIN)/python -m pytest -m slow -k range celery_proof/tests/acceptance/test_generated_shops.py
	@RECORD=1 SEEDS=2,3,5,7,12,16,18,20,22,27,34,36,46,48,62,88,94,100,101,113,148,160,165,169,182,190,197,962 $(BIN)/python -m pytest -m slow -k range celery_proof/tests/acceptance/test_generated_errors.py
	@RECORD=1 $(BIN)/python -m pytest -m slow celery_proof/tests/acceptance/test_rebuilt_bugs.py
	@RECORD=1 $(BIN)/python -m pytest -m slow tests/acceptance/test_generated_edits.py
	@RECORD=1 $(BIN)/python -m pytest -n 3 -m slow tests/acceptance/test_generated_pairs.py
	@RECORD=1 $(BIN)/python -m pytest $(PARALLEL) --live -m "not slow" $$(grep -lE 'mark[._]recorded' celery_proof/tests/acceptance/*.py)

# Where orjson has no wheel, a plain `pip install -r` says so, instead of looking for a Rust compiler.
# requirements.txt has the lock's pins without their hashes: with them, pip would refuse a line that a user adds.
lock: venv/.requirements-dev ## Regenera los archivos de versiones fijadas y requirements.txt (UPGRADE=--upgrade las actualiza)| Regenerates the lock files and requirements.txt (UPGRADE=--upgrade updates the versions)
	$(LOCK) --only-binary orjson -o requirements.lock pyproject.toml
	echo '# Add your own packages at the end. `make lock` generates this file from requirements.lock, which has the hashes.' > requirements.txt
	sed -E '/^( |#|$$)/d; s/ \\$$//' requirements.lock >> requirements.txt
	$(LOCK) -c requirements.lock --no-strip-extras --extra chaos --group dev -o requirements-dev.txt pyproject.toml
	@for name in $(basename $(notdir $(wildcard tests/locks/*.txt))); do \
		case $$name in celery-5.2|build) oldest=3.9;; *) oldest=3.14;; esac; \
		$(COMPILE) --python-version $$oldest --no-annotate --only-binary gevent,greenlet \
			--group tests/locks/pyproject.toml:$$name -o tests/locks/$$name.txt || exit; done

sbom: venv/.requirements-dev ## Escribe sbom.cdx.json, el inventario de componentes de terceros (CycloneDX)| Writes sbom.cdx.json, the software bill of materials (CycloneDX)
	$(BIN)/python tools/sbom.py > sbom.cdx.json

clean: ## Borra venv/, dist/ y las cachés; conserva los datos (var/, runs/, logs.txt)| Removes venv/, dist/ and caches; keeps the data (var/, runs/, logs.txt)
	rm -rf venv dist .mypy_cache .pytest_cache .ruff_cache .hypothesis .coverage*
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# experimento/bootstrap.py chooses the Python, creates venv/ and installs. Any Python since 3.8 can start it.
# PYTHON in the environment may be meant for other tools, so only the argument is compared with an existing venv/.
PYTHON_ARGUMENT = $(if $(findstring command,$(origin PYTHON)),$(PYTHON))
define install
@try() { "$$@" -c 'import sys; sys.exit(sys.version_info < (3, 8))' >/dev/null 2>&1 && exec "$$@" -m experimento.bootstrap \
	$(1) --uv="$(UV)" $(if $(PYTHON_ARGUMENT),--refuse-other-venv) --python $(PYTHON); }; \
	try $(or $(PYTHON),python3); try $(BIN)/python; \
	IFS=:; for folder in $$PATH; do for program in "$$folder"/python3 "$$folder"/python3.?? "$$folder"/python; do try "$$program"; done; done; \
	echo "$(call say,Hace falta Python 3.14 o 3.15$(,) y no hay ninguno en PATH.,Python 3.14 or 3.15 is needed$(,) and there is none on PATH.) https://www.python.org/downloads/" >&2; exit 1
endef

# The stamps record which lock files venv/ has; the installer runs again only when one has changed.
venv/.requirements: requirements.txt requirements.lock $(if $(PYTHON_ARGUMENT),FORCE) $(if $(realpath $(BIN)/python),,FORCE)
	$(call install,$<)

venv/.requirements-dev: requirements-dev.txt venv/.requirements
	$(call install,$<)
	@touch $@
