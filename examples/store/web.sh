# Runs the API, accounted for like the worker. It stays above uvicorn, so a restart through it renews api.pid.
export CELERY_LOADER=celery_accounting.loader:Loader CELERY_ACCOUNTING_ID=0
uvicorn store:api --port "${PORT:-8000}" >> api.log 2>&1 &
echo $! > api.pid
trap 'kill $!; wait' TERM
wait
