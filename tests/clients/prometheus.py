#!/usr/bin/env python3
"""Debian's Prometheus scrapes three Quorate processes, with the alert rules and the dashboard under deploy/.

    QUORATE_BIN=target/debug/quorate python tests/clients/prometheus.py

Prometheus's `promtool` must accept rules and metrics, all targets must be up, and everything that rules and dashboard name must exist. Then a
node is killed, and the alerts for that must begin. Needs the package `redis`, and Debian's `prometheus`. The last line is "N passed, M failed".
"""

import http.client
import json
import pathlib
import re
import subprocess
import sys
import tempfile
import traceback
import urllib.parse

from support.nodes import ROOT, Nodes
from support.ports import free_port
from support.wait import wait_until

DEPLOY = ROOT / "deploy"
# Released before the conventions were kept.
UNCONVENTIONAL = {"quorate_clock_off_milliseconds"}
# relay.py checks the metrics of `quorate relay`.
METRIC = re.compile(r"\b(?!quorate_relay_)(?:quorate|process)_[a-z_]+")


def get(port, path, **parameters):
    """The text at a path of a local port. Raises OSError if the server doesn't answer with it, for example because it still starts."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        query = f"?{urllib.parse.urlencode(parameters)}" if parameters else ""
        connection.request("GET", path + query)
        answer = connection.getresponse()
        text = answer.read().decode()
        if answer.status != http.HTTPStatus.OK:
            raise OSError(f"{path}{query}: {answer.status} {text}")
        return text
    finally:
        connection.close()


def promtool(*arguments, **options):
    return subprocess.run(["promtool", *arguments], capture_output=True, text=True, check=False, **options)


class Monitored:
    """A cluster, and a Prometheus server that scrapes it each second."""

    def __init__(self, folder):
        self.nodes = Nodes(folder, kills=True)
        self.process = None
        try:
            self.admin = [int(port) for port in re.findall(r'(?m)^admin\s*=\s*"127\.0\.0\.1:(\d+)"', self.nodes.config.read_text())]
            assert len(self.admin) == 3, self.admin
            self.start(folder)
        except BaseException:
            self.stop()
            raise

    def start(self, folder):
        """Starts Prometheus with the shipped config, except for addresses and intervals."""
        targets = ", ".join(f'"127.0.0.1:{port}"' for port in self.admin)
        text = (DEPLOY / "prometheus/prometheus.yml").read_text().replace("15s", "1s")
        text = re.sub(r"targets: \[[^]]*\]", f"targets: [{targets}]", text)
        text = text.replace("- alerts.yml", f"- {DEPLOY}/prometheus/alerts.yml")
        config = folder / "prometheus.yml"
        config.write_text(text)
        self.port = free_port()
        command = ["prometheus", f"--config.file={config}", f"--storage.tsdb.path={folder / 'prometheus'}"]
        command.append(f"--web.listen-address=127.0.0.1:{self.port}")
        self.log = folder / "prometheus.log"
        with open(self.log, "wb") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def ask(self, path, **parameters):
        return json.loads(get(self.port, f"/api/v1/{path}", **parameters))["data"]

    def all_up(self):
        assert self.process.poll() is None, f"Prometheus has exited: {self.log.read_text()}"
        try:
            targets = self.ask("targets")["activeTargets"]
        except OSError:
            return False
        return len(targets) == 3 and all(target["health"] == "up" for target in targets)

    def metrics(self):
        return get(self.admin[0], "/metrics")

    def names(self):
        """The names of all samples that a node may give."""
        names = {"up"}
        for name, kind in re.findall(r"(?m)^# TYPE (\S+) (\S+)$", self.metrics()):
            names |= {f"{name}_{part}" for part in ("bucket", "sum", "count")} if kind == "histogram" else {name}
        return names

    def rules(self):
        return [rule for group in self.ask("rules")["groups"] for rule in group["rules"]]

    def stop(self):
        if self.process:
            self.process.terminate()
            self.process.wait()
        self.nodes.stop()


def promtool_accepts_config_and_rules(_monitored):
    for kind, file in (("config", "prometheus.yml"), ("rules", "alerts.yml")):
        checked = promtool("check", kind, str(DEPLOY / "prometheus" / file))
        assert checked.returncode == 0, checked.stdout + checked.stderr


def bad_figures_raise_alerts(_monitored):
    series = {
        'quorate_peer_round_trip_seconds{peer="2"}': 0.001,
        'quorate_peer_round_trip_seconds{peer="3"}': 0.2,
        'quorate_peer_linked{peer="2"}': 1,
        'quorate_peer_linked{peer="3"}': 1,
        # A node that is away has an alert of its own.
        'quorate_peer_round_trip_seconds{peer="4"}': 0.4,
        'quorate_peer_linked{peer="4"}': 0,
        'quorate_memory_used_bytes{by="replies"}': 200 << 20,
        'quorate_memory_used_bytes{by="keys"}': 1 << 30,
        'quorate_unarchived_groups{job="a",instance="1"}': 2,
        # Only a node that is cut off misses an archive.
        'quorate_unarchived_groups{job="b",instance="1"}': 2,
        'quorate_unarchived_groups{job="b",instance="2"}': 0,
        'quorate_backup_age_seconds{job="c"}': 27 * 3600,
        'quorate_backup_age_seconds{job="d"}': 25 * 3600,
        # All nodes report a finding, which is one alert.
        'quorate_node_sick{job="e",instance="1",sick_node="3",cause="throttled"}': 1,
        'quorate_node_sick{job="e",instance="2",sick_node="3",cause="throttled"}': 1,
        'quorate_link_relayed{job="f",instance="1",from="1",to="2",cause="cut"}': 1,
        'quorate_link_relayed{job="f",instance="2",from="1",to="2",cause="cut"}': 1,
        'quorate_disk_stalled_seconds{job="g"}': 40,
        'quorate_disk_stalled_seconds{job="h"}': 0.2,
    }
    names = "QuorateSlowLink|QuorateRepliesUnread|QuorateGroupsUnarchived|QuorateBackupOld"
    names += "|QuorateNodeSick|QuorateLinkRelayed|QuorateDiskStalled"
    firing = f'count by (peer, by, job) (ALERTS{{alertname=~"{names}", alertstate="firing"}})'
    expected = [{"labels": labels, "value": 1} for labels in ('{peer="3"}', '{by="replies"}', *(f'{{job="{job}"}}' for job in "acefg"))]
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": f"{value}+0x10"} for name, value in series.items()],
        "promql_expr_test": [{"expr": firing, "eval_time": "10m", "exp_samples": expected}],
    }
    check_rules(test)


def each_finding_raises_at_most_one_alert_from_all_nodes(_monitored):
    alerts = {
        ("danger", "would_not_start"): "WouldNotStart",
        ("danger", "refilling"): "Danger",
        ("warning", "zone_has_quorum"): "Warning",
        ("warning", "archive_low"): "Warning",
        ("warning", "memory_low"): "MemoryNearlyFull",
        ("warning", "disk_low"): "DiskNearlyFull",
        # Their alerts go by other metrics.
        ("danger", "silent"): None,
        ("warning", "clock_off"): None,
    }
    series = [
        f'quorate_finding{{job="{cause}",instance="{node}",severity="{severity}",cause="{cause}",culprit="node 3"}}'
        for severity, cause in alerts
        for node in (1, 2)
    ]
    expected = [{"labels": f'{{alertname="Quorate{alert}",job="{cause}"}}', "value": 1} for (_, cause), alert in alerts.items() if alert]
    firing = 'count by (alertname, job) (ALERTS{alertstate="firing"})'
    test = {
        "interval": "1m",
        "input_series": [{"series": name, "values": "1x20"} for name in series],
        "promql_expr_test": [{"expr": firing, "eval_time": "20m", "exp_samples": expected}],
    }
    check_rules(test)


def only_a_cluster_without_any_backup_misses_one(_monitored: Monitored) -> None:
    restarted = "1x120 stale _x2 1x60"
    series = {
        'quorate_ready{job="never"}': "1x180",
        'quorate_ready{job="never, restarted"}': restarted,
        'quorate_ready{job="new"}': "_x100 1x80",
        'quorate_ready{job="gone"}': "1x100 stale",
        'quorate_ready{job="first backup"}': "1x180",
        'quorate_backup_age_seconds{job="first backup"}': "_x179 1 600",
        # Nodes that have just started may not know of the backup yet.
        'quorate_ready{job="starting"}': "1x170 0x10",
        'quorate_backup_age_seconds{job="starting"}': "1x170 stale",
        'quorate_ready{job="one knows",instance="1"}': "1x180",
        'quorate_backup_age_seconds{job="one knows",instance="2"}': "1x180",
    }
    firing = 'count by (job) (ALERTS{alertname="QuorateBackupMissing", alertstate="firing"})'
    expected = [{"labels": f'{{job="{job}"}}', "value": 1} for job in ("never", "never, restarted")]
    check_rules({
        "interval": "10m",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": firing, "eval_time": at, "exp_samples": samples} for at, samples in (("25h", []), ("30h", expected))],
    })


def relays_raise_one_alert_for_each_name(_monitored: Monitored) -> None:
    series = {
        'active{name="replaced",instance="1"}': "1x8 stale",
        'active{name="replaced",instance="2"}': "0x9 1",
        'active{name="waiting",instance="1"}': "0x10",
        'active{name="waiting",instance="2"}': "0x10",
        'active{name="exited"}': "1 stale",
        'active{name="stuck"}': "1x10",
        'active{name="burst"}': "1x10",
        'active{name="replaced",instance="cut off"}': "0x10",
        'lag_seconds{name="replaced",instance="cut off"}': "0+60x10",
        'lag_seconds{name="stuck"}': "0+60x10",
        'lag_seconds{name="burst"}': "0x9 40",
        'retained_wal_bytes{name="much"}': f"{5 << 30}x10",
        'retained_wal_bytes{name="little"}': f"{1 << 30}x10",
        'dead_letters{name="failed"}': "1x10",
        'dead_letters{name="handled"}': "1x9 0",
    }
    alerts = {"waiting": "RelayInactive", "exited": "RelayInactive", "stuck": "RelayBehind", "much": "WalRetained", "failed": "DeadLetters"}
    expected = [{"labels": f'{{alertname="QuoratePostgres{alert}",name="{name}"}}', "value": 1} for name, alert in alerts.items()]
    check_rules({
        "interval": "1m",
        "input_series": [{"series": f"quorate_relay_{name}", "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": 'count by (alertname, name) (ALERTS{alertstate="firing"})', "eval_time": "10m", "exp_samples": expected}],
    })


def check_rules(test: dict[str, object]) -> None:
    with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
        json.dump({"rule_files": [str(DEPLOY / "prometheus/alerts.yml")], "evaluation_interval": test["interval"], "tests": [test]}, file)
        file.flush()
        checked = promtool("test", "rules", file.name)
    assert checked.returncode == 0, checked.stdout + checked.stderr


def all_nodes_are_scraped(monitored):
    wait_until("all targets are up", monitored.all_up)


def promtool_accepts_the_metrics(monitored):
    checked = promtool("check", "metrics", input=monitored.metrics())
    problems = (checked.stdout + checked.stderr).splitlines()
    assert {line.split()[0] for line in problems} == UNCONVENTIONAL, problems


def released_names_are_there(monitored):
    page = monitored.metrics()
    for name in ("connections", "connections_accepted", "commands", "failed_logins", "peers_connected", "ready", "groups_without_leader",
                 "disk_free_bytes", "disk_reserve_bytes", "disk_refuses_writes"):
        assert re.search(rf"(?m)^quorate_{name} \d+$", page), name
    for name in ("term", "committed_index", "applied_index", "leads"):
        assert re.search(rf'(?m)^quorate_{name}{{group="shard-0"}} \d+$', page), name


def rules_find_their_metrics(monitored):
    wait_until("all rules were evaluated", lambda: all(rule["health"] != "unknown" for rule in monitored.rules()))
    names, rules = monitored.names(), monitored.rules()
    assert rules
    for rule in rules:
        assert rule["health"] == "ok", rule
        unknown = set(METRIC.findall(rule["query"])) - names
        assert not unknown, f"{rule['name']}: {unknown}"


def the_dashboard_finds_its_metrics(monitored):
    names = monitored.names()
    panels = json.loads((DEPLOY / "grafana/dashboard.json").read_text())["panels"]
    queries = [(panel["title"], target["expr"]) for panel in panels for target in panel.get("targets", [])]
    assert queries
    for title, query in queries:
        unknown = set(METRIC.findall(query)) - names
        assert not unknown, f"{title}: {unknown}"
        monitored.ask("query", query=query.replace("$__rate_interval", "1m").replace("$job", "quorate"))


def headings(page):
    """The anchors of a page's headings, as GitHub makes them."""
    found = re.findall(r"(?m)^#+ (.*)$", (ROOT / page).read_text())
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in found}


def each_alert_is_explained(monitored):
    explained = (ROOT / "docs/runbook.md").read_text()
    for rule in monitored.rules():
        page, heading = rule["annotations"]["runbook"].split("#")
        assert heading in headings(page), rule["annotations"]
        assert f"| `{rule['name']}` |" in explained, f"docs/runbook.md lacks {rule['name']}"


def a_dead_node_raises_alerts(monitored):
    monitored.nodes.kill(3)
    dead = f"127.0.0.1:{monitored.admin[2]}"

    def begin():
        alerts = [alert["labels"] for alert in monitored.ask("alerts")["alerts"]]
        is_down = any(labels["alertname"] == "QuorateNodeDown" and labels["instance"] == dead for labels in alerts)
        return is_down and any(labels["alertname"] == "QuoratePeerNotLinked" and labels["peer"] == "3" for labels in alerts)

    wait_until("the alerts for a dead node begin", begin)


TESTS = (
    promtool_accepts_config_and_rules,
    bad_figures_raise_alerts,
    each_finding_raises_at_most_one_alert_from_all_nodes,
    only_a_cluster_without_any_backup_misses_one,
    relays_raise_one_alert_for_each_name,
    all_nodes_are_scraped,
    promtool_accepts_the_metrics,
    released_names_are_there,
    rules_find_their_metrics,
    the_dashboard_finds_its_metrics,
    each_alert_is_explained,
    a_dead_node_raises_alerts,
)


def main():
    failed = 0
    with tempfile.TemporaryDirectory() as folder:
        monitored = Monitored(pathlib.Path(folder))
        try:
            for test in TESTS:
                try:
                    test(monitored)
                    print(f"ok      {test.__name__}", flush=True)
                except Exception:
                    failed += 1
                    print(f"FAILED  {test.__name__}\n{traceback.format_exc()}", flush=True)
        finally:
            monitored.stop()
    print(f"{len(TESTS) - failed} passed, {failed} failed")
    sys.exit(failed > 0)


main()
