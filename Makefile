# Each target says what it does in `make help`. Everything happens in venv/, which is made when it is missing.
PYTHON ?= python3
PORT ?=
ARGS ?=# more options for `up`, such as --reload
JOBS ?= 6# tests at once: most of them wait for processes
UV ?= $(shell command -v uv)# installs in seconds; `make UV=` uses pip
BIN := venv/bin
LOCK = $(BIN)/uv pip compile --quiet --universal --python-version 3.11 --generate-hashes --annotation-style line \
	--custom-compile-command 'make lock' $(UPGRADE)

# The language that is asked for, as comun/i18n/language.py chooses it: $(call say,en español,in English); $(,) is a comma.
, := ,
ASKED := $(subst :, ,$(LANGUAGE):$(LC_ALL):$(LC_MESSAGES):$(LANG))
SPOKEN := $(firstword $(filter es en,$(foreach each,$(ASKED),$(firstword $(subst _, ,$(subst ., ,$(each)))))) es)
say = $(if $(filter en,$(SPOKEN)),$(2),$(1))

.DEFAULT_GOAL := help
.PHONY: help run test test-unit coverage mutants lint bench assets tour catalogues faults lock sbom clean

help: ## Muestra esta lista | Shows this list
	@grep -E '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## /\1|/' | while IFS='|' read -r name es en; do \
		printf '  make %-10s %s\n' "$$name" "$${$(SPOKEN)# }"; done

run: venv/.requirements ## Arranca toda la suite (make run PORT=8080 elige otro puerto); Ctrl-C la detiene en orden| Starts the whole suite (make run PORT=8080 chooses another port); Ctrl-C stops it gracefully
	@exec $(BIN)/python -m experimento up $(if $(PORT),--port $(PORT)) $(ARGS)

# Thousands of processes start: each would compile the program anew where Python may keep nothing.
test test-unit: export PYTHONDONTWRITEBYTECODE :=

test: venv/.requirements-dev ## Ejecuta las pruebas de la suite: unos cinco minutos en dos núcleos (ALL=1, también con otros brokers, máquinas, aplicaciones y herramientas)| Runs the tests of the suite: some five minutes on two cores (ALL=1: also with other brokers, hosts, applications and tools)
	@exec $(BIN)/python -m pytest -m "not slow$(if $(ALL),, and not elsewhere)" -n $(JOBS) --dist worksteal --durations=15

test-unit: venv/.requirements-dev ## Ejecuta solo las pruebas unitarias: sin broker| Runs the unit tests only: no broker
	@exec $(BIN)/python -m pytest tests/unit -n auto

coverage: venv/.requirements-dev ## Ejecuta todas esas pruebas y dice qué líneas no pasa ninguna| Runs all those tests and says which lines none of them passes
	@$(BIN)/python -m coverage erase
	@ended=0; $(BIN)/python -m coverage run -m pytest -m "not slow" -n $(JOBS) --dist worksteal || ended=$$?; \
		$(BIN)/python -m coverage combine --quiet; $(BIN)/python -m coverage report; exit $$ended

mutants: venv/.requirements-dev ## Cambia el núcleo en un lugar cada vez y dice qué cambios no nota ninguna prueba (una muestra; ALL=1, todos)| Changes the core in one place at a time and names the changes that no test notices (a sample; ALL=1: all)
	@exec nice -n 15 $(BIN)/python -m tools.mutants $(if $(ALL),--sample 0) $(if $(SEED),--seed $(SEED)) $(FILES)

lint: venv/.requirements-dev ## Revisa estilo, tipos e importaciones: ruff, mypy, import-linter y hadolint| Checks style, types and imports: ruff, mypy, import-linter and hadolint
	$(BIN)/ruff check
	$(BIN)/ruff format --check
	$(BIN)/mypy
	$(BIN)/lint-imports --no-cache
	$(BIN)/hadolint Dockerfile

bench: venv/.requirements-dev ## Mide el rendimiento: las cifras del README| Measures the performance: the figures of the README
	@exec $(BIN)/python -m benchmarks

assets: venv/.requirements-dev ## Hace de nuevo las imágenes del README con el programa de verdad| Makes the pictures of the README anew with the real program
	@exec $(BIN)/python -m assets.make_assets

tour: ## Dice dónde se describe el camino de una consulta| Names the page that describes the path of a check
	@echo docs/architecture.md

catalogues: venv/.requirements-dev ## Recoge los textos del programa, para traducirlos en comun/i18n/locale, y compila lo traducido| Gathers the texts of the program, to be translated in comun/i18n/locale, and compiles them
	@exec $(BIN)/python -m tools.catalogues

faults: venv/.requirements-dev ## Ejecuta las pruebas largas (matar procesos una y otra vez) y deja la tabla de fallos| Runs the long tests (killing processes again and again) and leaves the table of faults
	@exec $(BIN)/python -m pytest -m slow -rP tests/acceptance

lock: venv/.requirements-dev ## Fija de nuevo cada paquete con sus sumas (make lock UPGRADE=--upgrade toma lo más nuevo)| Pins every package with its hashes anew (make lock UPGRADE=--upgrade takes the newest)
	$(LOCK) -o requirements.txt pyproject.toml
	$(LOCK) -c requirements.txt --no-strip-extras --extra chaos --group dev -o requirements-dev.txt pyproject.toml

sbom: venv/.requirements-dev ## Escribe sbom.cdx.json: qué paquetes y archivos ajenos se distribuyen (CycloneDX)| Writes sbom.cdx.json: which packages and files of others are distributed (CycloneDX)
	$(BIN)/python tools/sbom.py > sbom.cdx.json

clean: ## Borra venv/ y lo que dejan las herramientas; los datos (var/, runs/, logs.txt) se quedan| Removes venv/ and what the tools leave; the data (var/, runs/, logs.txt) stays
	rm -rf venv dist .mypy_cache .pytest_cache .ruff_cache .hypothesis .coverage*
	find . -name __pycache__ -type d -prune -exec rm -rf {} +

# Installs a lock file. pip takes over if uv fails, because uv does not read pip.conf (a mirror, a certificate).
# Neither compiles bytecode: most of numpy and scipy is never imported.
define install
@echo "$(call say,Instalando $(1) en venv/ con,Installing $(1) into venv/ with) $(if $(UV),uv,pip)…"
@$(if $(UV),"$(UV)" pip install --quiet --python $(BIN)/python --require-hashes -r $(1) ||) \
	$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-compile --require-hashes -r $(1)
endef

# The stamps record which lock files venv/ has; the installer runs again only when one has changed.
venv/.requirements: requirements.txt | venv/bin/python
	$(call install,$<)
	@$(BIN)/python -m experimento.environment
	@touch $@

venv/.requirements-dev: requirements-dev.txt venv/.requirements
	$(call install,$<)
	@touch $@

venv/bin/python:
	@$(PYTHON) -c 'import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 15))' 2>/dev/null || { \
		found=$$($(PYTHON) -c 'import platform; print("$(call say,es la,is)", platform.python_version())' 2>/dev/null); \
		echo "$(call say,Hace falta Python 3.11 a 3.14$(,) y,Python 3.11 to 3.14 is needed$(,) and)" \
			"$(PYTHON) $${found:-$(call say,no está,is not there)}. $(call say,Con otro,With another one):" \
			"make PYTHON=python3.13 …" >&2; exit 1; }
	@echo "$(call say,Creando,Creating) venv/…"
	@$(PYTHON) -m venv --clear venv || { rm -rf venv; \
		echo "$(call say,No se pudo crear venv/. En Debian y Ubuntu falta el paquete:,venv/ cannot be created. On Debian and Ubuntu a package is missing:)" \
			"apt install python3-venv" >&2; exit 1; }
