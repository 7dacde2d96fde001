# Starts the API and the worker in the background, and waits until both answer; stop.sh ends them.
cd "$(dirname "$0")" || exit
sh web.sh > api.log 2>&1 &
sh worker.sh
deadline=$(($(date +%s) + 120))
while [ "$(date +%s)" -lt "$deadline" ]; do
  curl --noproxy '*' -so /dev/null "127.0.0.1:${PORT:-8000}" && celery -A store inspect ping > /dev/null 2>&1 && exit
  sleep 1
done
echo "The store did not start. Is Redis running? See api.log and worker.log." >&2
exit 1
