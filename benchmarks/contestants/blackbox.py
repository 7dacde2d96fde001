"""Prometheus, blackbox_exporter and Alertmanager, which together do the job of the suite's HTTP targets."""

import json
import shutil
from collections.abc import Sequence

from benchmarks.stand import Stand, free_port

_PROGRAMS = {  # the names of the Debian packages' programs, and of the projects' own downloads
    "prometheus": ("prometheus",),
    "blackbox": ("prometheus-blackbox-exporter", "blackbox_exporter"),
    "alertmanager": ("prometheus-alertmanager", "alertmanager"),
}


def find_programs() -> dict[str, str] | None:
    """Return the path of each program, or None unless all three are installed."""
    paths = {role: next(filter(None, map(shutil.which, names)), "") for role, names in _PROGRAMS.items()}
    return paths if all(paths.values()) else None


def start(stand: Stand, programs: dict[str, str], urls: Sequence[str], interval: float) -> None:
    """Probe the URLs every `interval` seconds, with a condition on the body and an alert after three failures."""
    addresses = {role: f"127.0.0.1:{free_port()}" for role in programs}
    every = f"{interval:g}s"
    http = {"preferred_ip_protocol": "ip4", "fail_if_body_not_matches_regexp": ['"status":"UP"']}
    relabelling = [
        {"source_labels": ["__address__"], "target_label": "__param_target"},
        {"source_labels": ["__param_target"], "target_label": "instance"},
        {"target_label": "__address__", "replacement": addresses["blackbox"]},
    ]
    job = {"job_name": "targets", "metrics_path": "/probe", "params": {"module": ["health"]}}
    rule = {"alert": "Down", "expr": "probe_success == 0", "for": f"{2 * interval:g}s"}
    files = {  # JSON is valid YAML
        "blackbox": {"modules": {"health": {"prober": "http", "http": http}}},
        "alertmanager": {"route": {"receiver": "nobody"}, "receivers": [{"name": "nobody"}]},
        "rules": {"groups": [{"name": "targets", "rules": [rule]}]},
        "prometheus": {
            "global": {"scrape_interval": every, "scrape_timeout": every, "evaluation_interval": every},
            "rule_files": ["rules.yml"],
            "alerting": {"alertmanagers": [{"static_configs": [{"targets": [addresses["alertmanager"]]}]}]},
            "scrape_configs": [{**job, "static_configs": [{"targets": list(urls)}], "relabel_configs": relabelling}],
        },
    }
    for name, content in files.items():
        (stand.directory / f"{name}.yml").write_text(json.dumps(content))
    options = {
        "prometheus": ["--storage.tsdb.path=metrics"],
        "alertmanager": ["--storage.path=alerts", "--cluster.listen-address="],
    }
    for role, program in programs.items():
        listen = f"--web.listen-address={addresses[role]}"
        stand.spawn(role, program, f"--config.file={role}.yml", listen, *options.get(role, ()))
