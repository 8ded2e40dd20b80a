#!/usr/bin/env python3
"""Runs the Helm chart's Jobs as they are rendered, and pipes an archive through a pod, against real nodes with mutual TLS and a password.

    QUORATE_BIN=target/debug/quorate python tests/clients/chart_jobs.py

Needs helm, and the packages `redis` and `pyyaml`. chart_upgrades.py shows in which upgrades the Jobs run.
"""

import pathlib
import signal
import subprocess
import tempfile

import redis

from support.expect import equal
from support.helm import Helm, Object, container_of
from support.pods import PASSWORD, Pods

FILES = {"tls_certificate": "node-1.pem", "tls_key": "node-1.key", "tls-authority": "authority.pem"}
SETTINGS: Object = {key: f"/run/secrets/quorate/tls/{file}" for key, file in FILES.items()}
SETTINGS |= {"tls_ports": ["peer", "client", "admin"], "tls_client_certificates": "required"}
VALUES: Object = {"settings": SETTINGS, "backup": {"claim": "backups"}, "clusterDomain": "cluster.local"}
KEYS = {f"key:{number}": f"value {number}" for number in range(100)}


class Release:
    def __init__(self, pods: Pods) -> None:
        self.pods, self.helm = pods, Helm(pods.folder)
        self.found = self.helm.render(**VALUES)
        subprocess.run([pods.binary, "init", "--tls"], cwd=pods.secrets, stdout=subprocess.DEVNULL, check=True)
        self.start(self.found["StatefulSet"])
        self.client(1).mset(KEYS)

    def start(self, workload: Object) -> None:
        for pod in (1, 2, 3):
            self.pods.start(pod, container_of(workload))
        self.pods.wait_ready(1, 2, 3)
        self.helm.install(workload, {pod: {"ready": True} for pod in (1, 2, 3)})

    def client(self, pod: int) -> redis.Redis:
        files = {"ssl_ca_certs": "authority.pem", "ssl_certfile": "node-1.pem", "ssl_keyfile": "node-1.key"}
        tls = {option: str(self.pods.secrets / "tls" / file) for option, file in files.items()}
        return redis.Redis("127.0.0.1", self.pods.ports[pod], password=PASSWORD, ssl=True, decode_responses=True, **tls)

    def keys(self, pod: int = 1) -> dict[str, str]:
        client = self.client(pod)
        names = client.keys()
        return dict(zip(names, client.mget(names), strict=True))

    def run(self, job: Object, code: int = 0) -> str:
        ran = self.pods.run_job(job["spec"]["template"])
        assert ran.returncode == code, ran
        return ran.stdout + ran.stderr

    def restore(self, source: str, *options: str, code: int = 0) -> str:
        return self.run(self.helm.render(**VALUES, restore={1: {"from": source, "options": options}})["Job"], code)


def a_restore_reads_what_the_backup_job_wrote(release: Release) -> None:
    backup = release.found["CronJob"]["spec"]["jobTemplate"]
    release.run(backup)
    [first] = release.pods.claim("backups").glob("quorate/*/manifest.json")
    first.parent.rename(first.parent.with_name("before-upgrade"))
    release.client(1).set("later", "in the second backup")
    release.run(backup)
    release.client(1).delete("key:1", "later")
    assert "--replace" in release.restore("newest", code=1), "a cluster with keys is changed only on request"
    release.restore("newest", "merge")
    equal(release.keys(), KEYS | {"later": "in the second backup"})
    release.restore("before-upgrade", "replace")
    equal(release.keys(), KEYS)


def an_archive_goes_out_of_a_pod_and_into_another(release: Release) -> None:
    options = container_of(release.found["CronJob"]["spec"]["jobTemplate"])["args"][3:]
    archive = release.pods.run(1, ["backup", "-", *options])
    assert archive.returncode == 0, archive.stderr
    release.client(1).flushall()
    restored = release.pods.run(2, ["restore", "-", *options], archive.stdout)
    assert restored.returncode == 0, restored
    equal(release.keys(), KEYS)
    equal(list((release.pods.folder / "tmp").iterdir()), [])


def a_single_survivor_is_recovered(release: Release) -> None:
    pods, helm = release.pods, release.helm
    for pod in (1, 3, 2):
        pods.stop(pod, signal.SIGKILL)
    pods.empty(1)
    pods.empty(3)
    helm.show("StatefulSet", {})
    helm.show("Pod", {})
    helm.show_claims(release.found["StatefulSet"], 2)
    found = helm.render(**VALUES, recover={1: {"survivors": [2], "lost": [1, 3]}})
    assert "the last ones may be lost" in release.run(found["Job"])
    release.start(found["StatefulSet"])
    equal(release.keys(3), KEYS)


TESTS = (a_restore_reads_what_the_backup_job_wrote, an_archive_goes_out_of_a_pod_and_into_another, a_single_survivor_is_recovered)

if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, Pods(pathlib.Path(folder)) as running:
        installed = Release(running)
        for test in TESTS:
            test(installed)
            print(f"ok      {test.__name__}", flush=True)
