# One image for the whole suite or a single role; compose.yaml starts a container per role.
ARG BASE=python:3.14-slim
FROM ${BASE} AS packages
WORKDIR /app
COPY requirements.lock .
RUN python3 -m venv venv && venv/bin/pip install --no-cache-dir --disable-pip-version-check --require-hashes -r requirements.lock
# Then the packages that a user has added to requirements.txt, by the same rules as under `make run`.
COPY comun comun
COPY experimento/bootstrap.py experimento/
COPY celery_accounting celery_accounting
COPY requirements.txt .
RUN venv/bin/python -m experimento.bootstrap requirements.txt --added-only

FROM ${BASE}
WORKDIR /app
COPY --from=packages /app/venv venv
COPY . .
# The only writable folders. The program creates its own subfolders, because a mounted volume may belong to root.
# /data has the mode of its tmpfs in compose.yaml: some versions of runc give a tmpfs the mode of the folder under it.
# Without requirements.txt, `up` never tries to install into the read-only venv/.
RUN rm requirements.txt && python3 -m compileall -q -x '^\./venv' . && install -d -o 10001 -g 10001 -m 700 /data /api /logs /runs /fallback && chmod 1777 /data
ENV VAR_DIR=/data/var LOGS_DIR=/logs/suite RUNS_DIR=/runs
USER 10001:10001
EXPOSE 5000
HEALTHCHECK --interval=30s --start-period=20s CMD ["venv/bin/python", "-m", "experimento", "status"]
ENTRYPOINT ["venv/bin/python", "-m", "experimento"]
CMD ["up", "--host", "0.0.0.0"]
