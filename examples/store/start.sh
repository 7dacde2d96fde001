# Starts the API and the worker in the background; stop.sh ends them.
cd "$(dirname "$0")" || exit
sh web.sh > api.log 2>&1 &
sh worker.sh
