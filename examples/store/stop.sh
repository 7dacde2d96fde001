# Stops the API and the worker, and waits until they have ended.
cd "$(dirname "$0")" || exit
kill "$(cat api.pid)" "$(cat worker.pid)"
for _ in $(seq 30); do
  kill -0 "$(cat worker.pid 2> /dev/null)" 2> /dev/null || curl --noproxy '*' -so /dev/null "127.0.0.1:${PORT:-8000}" || break
  sleep 1
done
rm -f api.pid worker.pid
