"""Wiring of the monitor's Celery worker, and of the objects that the API shares with it."""

from comun.config.settings import Settings
from comun.messages import Role
from comun.messaging.bus import Bus
from comun.store.intake_files import IntakeFiles
from comun.store.outbox import Outbox
from monitor.intake import Intake
from monitor.resend import Resender
from monitor.results import Results
from monitor.tasks import register
from observatorio.counters.buffer import Tally
from observatorio.counters.call_center import CounterStore
from observatorio.watch import targets_file
from observatorio.watch.targets import notify
from observatorio.watch.targets.journal import Journal
from observatorio.watch.targets.schedule import Scheduler, TargetScheduler
from observatorio.watch.telemetry import make_tracer
from observatorio.watch.watcher import Watcher

settings = Settings.load_or_exit()
targets = targets_file.load_or_exit(settings)
bus = Bus(settings, Role.MONITOR)
outbox = Outbox(bus.store, settings.store_replicas)
figures = CounterStore(bus.store)
journal = Journal(bus.store)
tally = Tally(figures, settings.check_deadline, targets)
results = Results(bus.store, tally)
intake_files = IntakeFiles(settings, bus.store, tally.accepted)
intake = Intake(settings, bus, outbox, tally, intake_files)
scheduled_intake = Intake(settings, bus, outbox, tally)
channels = notify.build_channels_or_exit(settings)
watcher = Watcher(settings, bus.store, bus.queues, figures, channels, targets=targets)

trace = make_tracer(settings.traces_url)
register(bus, results, trace, targets)
bus.when_ready(Resender(settings, bus, outbox, results, tally, trace=trace).start)
bus.when_ready(intake_files.start)  # for the files of an API that has stopped
bus.when_ready(watcher.start)
bus.when_ready(Scheduler(settings.monitor_interval, scheduled_intake.accept, watcher.lease).start)
bus.when_ready(TargetScheduler(targets, scheduled_intake.accept_for, watcher.lease, bus.store).start)
for name, deliver in channels.items():
    bus.when_ready(notify.Notifier(name, deliver, journal, watcher.lease, watcher.has_checked_channels).start)
if (channels or settings.alert_ping_url) and not notify.is_supervised(settings):
    from observatorio.watch.alerts.watchdog import make_worker_watchdog

    bus.when_ready(make_worker_watchdog(settings, bus.queues.is_busy).start)
celery = bus.celery
