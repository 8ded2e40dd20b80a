#!/usr/bin/env python3
"""Installs, upgrades and rolls back the Helm chart with a real API server and its controllers. Pods run as processes on loopback.

    QUORATE_BIN=target/release/quorate python tests/clients/chart_upgrades.py [TEST…]

Where a refusal prints commands or options, the tests use exactly those. Needs helm, kubectl, etcd, kube-apiserver, kube-controller-manager,
openssl, rclone, the repository's history, and the packages `redis` and `pyyaml`.

It takes long: `bash tests/long` runs it.
"""

import contextlib
import json
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor

import redis

from support import s3
from support.expect import equal
from support.helm import CHART, RELEASE, Object, container_of
from support.kubelet import Kubelet
from support.kubernetes import APPS, BATCH, CORE, ControlPlane
from support.pods import PASSWORD, Pods
from support.wait import wait_until

PREVIOUS_RELEASE = "39d075c5"  # 0.4.0
KEYS = {f"key:{number}": f"value {number}" for number in range(100)}


class Operator:
    """Has one release, which is deleted when `stack` is closed."""

    def __init__(self, plane: ControlPlane, stack: contextlib.ExitStack) -> None:
        self.plane, self.stack = plane, stack
        self.pods = stack.enter_context(Pods(pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        self.kubelet = Kubelet(plane, self.pods)
        self.running = stack.enter_context(ThreadPoolExecutor()).submit(self.kubelet.run)
        stack.callback(self.running.result)
        stack.callback(self.kubelet.done.set)

    def run(self, line: str) -> str:
        ran = self.plane.shell(line)
        assert ran.returncode == 0 and "PodSecurity" not in ran.stderr, (ran, self.kubelet.ran)
        return ran.stdout

    def install(self, options: str = "", chart: pathlib.Path = CHART) -> None:
        self.run(f"helm install {RELEASE} {chart} --set image=example.com/quorate:1 {options}")
        self.wait_ready()
        self.client().mset(KEYS)

    def uninstall(self) -> None:
        self.run("kubectl delete statefulsets,deployments --all --cascade=foreground")
        self.run(f"helm uninstall {RELEASE} && kubectl delete jobs,pods,pvc,secrets --all")

    def upgrade(self, options: str = "") -> str:
        return self.run(f"helm upgrade {RELEASE} {CHART} --reuse-values {options}")

    def fails(self, options: str, why: str) -> str:
        ran = self.plane.shell(f"helm upgrade {RELEASE} {CHART} --reuse-values {options}")
        assert ran.returncode != 0 and why in ran.stderr, ran
        return ran.stderr

    def follow(self, refusal: str) -> str:
        """Runs the commands in a refusal, and returns the options that it advises."""
        self.run("\n".join(re.findall(r"(?m)^    kubectl .*", refusal)))
        return " ".join(re.findall(r"--force-conflicts|--set (?:'.*'|\w+=[\w.]*\w)", refusal))

    def scale(self, count: int) -> None:
        self.run(f"kubectl scale statefulset {RELEASE} --replicas={count}")
        self.wait_ready()

    def remove(self, *pods: int) -> None:
        """Removes the nodes of these pods, and waits until Kubernetes knows that they have exited."""
        address = f"--addr={RELEASE}:6379"
        ids = {row["client"].rpartition(":")[2]: row["id"] for row in json.loads(self.pods.run(1, ["nodes", "--json", address]).stdout)}
        for pod in pods:
            ran = self.pods.run(1, ["nodes", "remove", str(ids[str(self.pods.ports[pod])]), address])
            assert ran.returncode == 0, ran
        self.wait_ready(self.count() - len(pods))

    def workload(self) -> Object:
        return self.plane.request("GET", f"{APPS}/statefulsets/{RELEASE}")

    def count(self) -> int:
        return self.workload()["spec"]["replicas"]

    def wait_ready(self, count: int | None = None) -> None:
        """Waits until the StatefulSet is rolled out, or else until only `count` pods are ready."""

        def holds() -> bool:
            if self.running.done():
                self.running.result()
            workload = self.workload()
            status, wanted = workload["status"], workload["spec"]["replicas"]
            if count is not None:
                return status.get("readyReplicas", 0) == count
            is_seen = status.get("observedGeneration") == workload["metadata"]["generation"]
            return is_seen and all(status.get(key) == wanted for key in ("replicas", "readyReplicas", "updatedReplicas"))

        wait_until(f"{'all' if count is None else count} pods are ready", holds)

    def uids(self) -> dict[str, str]:
        return {name: pod["metadata"]["uid"] for name, pod in self.plane.objects(f"{CORE}/pods").items()}

    def jobs(self) -> list[str]:
        return [job.removeprefix(f"{RELEASE}-") for job, _ in self.kubelet.ran]

    def client(self, pod: int = 1) -> redis.Redis:
        return redis.Redis("127.0.0.1", self.pods.ports[pod], password=PASSWORD, decode_responses=True)

    def keys(self, pod: int = 1) -> dict[str, str]:
        names = self.client(pod).keys()
        return dict(zip(names, self.client(pod).mget(names), strict=True))


def the_previous_release_is_upgraded_and_rolled_back(operator: Operator) -> None:
    folder = operator.pods.folder
    archive = subprocess.run(["git", "archive", PREVIOUS_RELEASE, "."], cwd=CHART, capture_output=True, check=False)
    assert archive.returncode == 0, f"this test needs the commit {PREVIOUS_RELEASE}, so run `git fetch --unshallow`: {archive.stderr!r}"
    (folder / "old").mkdir()
    subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder / "old", check=True)
    # Helm 3 applied on the client's side.
    operator.install("--server-side=false --set upgradeUnready=true,backup.claim=backups", folder / "old")
    installed = container_of(operator.workload())
    operator.kubelet.down = {2}
    operator.wait_ready(2)
    operator.fails("", "a node is not ready")
    operator.kubelet.down = set()
    operator.wait_ready()
    before = operator.uids()
    operator.upgrade("--set image=example.com/quorate:2")
    operator.wait_ready()
    assert all(one in container_of(operator.workload())["env"] for one in installed["env"])
    assert not before.items() & operator.uids().items()
    operator.run(f"helm rollback {RELEASE}")
    operator.wait_ready()
    equal(container_of(operator.workload()), installed)
    equal(operator.keys(), KEYS)


def an_override_counts_for_one_upgrade(operator: Operator) -> None:
    operator.install("--set nodes=5")
    operator.fails("--set bootstrapNodes=1", "set it to 3 again")
    operator.kubelet.down = {5}
    operator.wait_ready(4)
    operator.upgrade(operator.follow(operator.fails("", "a node is not ready")))
    operator.fails("", "a node is not ready")
    operator.run(f"helm rollback {RELEASE} 2")
    operator.fails("", "a node is not ready")
    operator.upgrade(f"--set nodes=4 {operator.follow(operator.fails('--set nodes=4', 'pod cache-5 may still hold replicas'))}")
    operator.fails("--set nodes=3", "pod cache-4 may still hold replicas")


def helm_goes_on_after_kubectl_scale(operator: Operator) -> None:
    operator.install()
    operator.scale(6)
    before = operator.uids()
    # An earlier chart has left no record of `nodes`. A higher number may then be a request, or what the release had before.
    operator.run(f"kubectl annotate statefulset {RELEASE} quorate/nodes-")
    operator.fails("--set nodes=7", "set `nodes` to 6")
    for options in ("--set backup.claim=backups", "--set backup.keep=3"):
        assert "keeps its 6 pods" in operator.upgrade(options)
    assert "keeps its" not in operator.upgrade("--set nodes=6")
    operator.fails("--set nodes=3", "pod cache-4 may still hold replicas")
    equal((operator.count(), operator.uids()), (6, before))

    # kubectl still owns the number. The refusal comes before any change, and after one takeover, `nodes` is enough.
    options = operator.follow(operator.fails("--set nodes=7,backup.keep=4", "kubectl has set the number of pods"))
    equal(json.loads(operator.run(f"helm status {RELEASE} --output json"))["version"], 4)
    operator.upgrade(f"--set nodes=7 {options}")
    operator.wait_ready(7)
    operator.remove(7)
    operator.upgrade("--set nodes=6")
    operator.wait_ready()

    # A removed node's pod doesn't come back. A rollback, which has no checks, can't bring it back either.
    operator.remove(6)
    operator.scale(5)
    assert "keeps its 5 pods" in operator.upgrade()
    refused = operator.plane.shell(f"helm rollback {RELEASE} 6")
    assert refused.returncode != 0 and ".spec.replicas" in refused.stderr, refused
    equal(operator.count(), 5)
    operator.remove(4, 5)
    operator.upgrade(f"--set nodes=3 {operator.follow(operator.fails('--set nodes=3', 'kubectl has set the number of pods'))}")
    operator.wait_ready()

    # Back to the number that Helm has had all along.
    operator.run(f"kubectl delete pvc data-{RELEASE}-4")
    operator.scale(4)
    revision = json.loads(operator.run(f"helm status {RELEASE} --output json"))["version"] + 1
    operator.fails(f"--force-conflicts --set forceNodes={revision}", "pod cache-4 may still hold replicas")
    operator.remove(4)
    operator.upgrade(operator.follow(operator.fails("--set nodes=3", "kubectl has set the number of pods")))
    operator.wait_ready()
    equal(operator.uids(), {name: before[name] for name in ("cache-1", "cache-2", "cache-3")})
    equal(operator.keys(), KEYS)


def a_scaled_count_outlives_the_statefulset(operator: Operator) -> None:
    operator.install()
    operator.scale(4)
    before, larger = operator.uids(), "--set storage.size=20Gi"
    operator.upgrade(f"{larger} {operator.follow(operator.fails(larger, "can't enlarge volumes"))}")
    operator.wait_ready()
    equal(operator.uids(), before)

    operator.scale(5)
    lose(operator, 1, 2, 3, 4, 5)
    operator.fails("--set 'recover.survivors={1,2},recover.lost={3,4}'", "fewer than the 5 nodes")
    options = operator.follow(operator.fails("--set 'recover.survivors={1,2,5},recover.lost={3,4}'", "Stop all nodes"))
    assert "--set nodes=5" in options, options


def volumes_grow_without_a_restart(operator: Operator) -> None:
    operator.install("--set storage.size=1024Mi,clusterDomain=none")
    operator.upgrade("--set clusterDomain=")
    operator.fails("--set storage.size=1G", "volumes can't shrink")
    operator.fails("--set storage.className=other", "change their class")
    before, larger = operator.uids(), "--set storage.size=20Gi"
    operator.follow(operator.fails(larger, "can't enlarge volumes"))
    operator.fails(f"{larger},nodes=2,bootstrapNodes=2", "set it to 3 again")
    operator.upgrade(larger)
    operator.wait_ready()
    # deploy/README.md says this of a rollback across a change of size.
    refused = operator.plane.shell(f"helm rollback {RELEASE} 2")
    assert refused.returncode != 0 and "updates to statefulset spec" in refused.stderr, refused
    operator.run(f"kubectl delete statefulset {RELEASE} --cascade=orphan && helm rollback {RELEASE} 2")
    operator.follow(operator.fails(larger, "can't enlarge volumes"))
    operator.upgrade("--set storage.size=20480Mi,nodes=4")
    operator.wait_ready()
    assert before.items() < operator.uids().items()
    claims = operator.plane.objects(f"{CORE}/persistentvolumeclaims").values()
    equal([claim["spec"]["resources"]["requests"]["storage"] for claim in claims], ["20Gi"] * 4)


def a_restore_from_a_bucket_runs_once(operator: Operator) -> None:
    (operator.pods.folder / "s3/bucket").mkdir(parents=True)
    server = s3.Server(operator.pods.folder / "s3")
    operator.stack.callback(server.kill)
    keys = {"ACCESS_KEY_ID": s3.KEY, "SECRET_ACCESS_KEY": s3.SECRET, "ENDPOINT_URL": f"http://127.0.0.1:{server.port}"}
    operator.run("kubectl create secret generic keys " + " ".join(f"--from-literal=AWS_{key}={value}" for key, value in keys.items()))
    # Relays have no process here, but their pods must pass the Pod Security Standard too.
    others = "relays.shop.secret=pg,relays.shop.install=true,storage.temporarySize=1Gi,backup.caBundle.configMap=cas"
    operator.install(f"--set backup.url=s3://bucket/cache,backup.secret=keys,backup.serviceAccount.annotations.role=backups,{others}")
    wait_until("the relays have pods", lambda: sum("relay" in name for name in operator.uids()) == 2)
    operator.upgrade("--set backup.caBundle.configMap=")  # this bucket has no TLS
    operator.run(f"kubectl create job --from=cronjob/{RELEASE}-backup first")
    operator.run("kubectl wait --for=condition=complete --timeout=2m job/first")
    operator.client().set("later", "is deleted")
    operator.upgrade(operator.follow(operator.fails("--set 'restore.from=newest,restore.options={replace}'", "To confirm it")))
    equal(operator.keys(), KEYS)

    operator.client().set("later", "stays")
    operator.run(f"kubectl delete job {RELEASE}-restore-3")
    assert "hasn't run `quorate restore`" in operator.upgrade()
    operator.run(f"helm rollback {RELEASE} 3")
    operator.upgrade()
    equal(list(operator.plane.objects(f"{BATCH}/jobs")), ["first"])
    # This one doesn't inherit `replace`, so the cluster's keys make it fail.
    options = operator.follow(operator.fails("--set restore.from=newest", "To confirm it"))
    operator.fails(options, "post-upgrade hooks failed")
    operator.fails(options, "try again with this instead:\n\n    --set 'restore.8.from=newest'")
    operator.upgrade()
    equal(operator.jobs(), ["first", "restore-3", "restore-7"])
    equal(operator.keys(), KEYS | {"later": "stays"})


def lose(operator: Operator, *pods: int) -> None:
    operator.kubelet.down = set(pods)
    operator.wait_ready(0)


def two_survivors_of_five_recover_once(operator: Operator) -> None:
    operator.install("--set nodes=5,bootstrapNodes=5,settings.replication=5,clusterDomain=none")
    operator.upgrade("--set clusterDomain=")
    lose(operator, 1, 3, 5)
    options = operator.follow(operator.fails("--set 'recover.survivors={2,4},recover.lost={1,3,9}'", "Stop all nodes"))
    operator.kubelet.down = set()
    operator.fails(options, "pre-upgrade hooks failed")
    assert "there is no node 9" in operator.kubelet.ran[0][1] and not operator.pods.processes, operator.kubelet.ran
    operator.fails(options, "Ask for it again as recover.4")
    operator.upgrade(options.replace("recover.3", "recover.4").replace("9", "5"))
    operator.wait_ready()
    equal(operator.keys(), KEYS)
    operator.run("kubectl delete jobs --selector app.kubernetes.io/name=quorate-recover --cascade=foreground")
    before = operator.uids()
    operator.upgrade()
    operator.run(f"helm rollback {RELEASE} 4")
    operator.wait_ready()
    equal((operator.jobs(), operator.uids()), (["recover-3-2", "recover-4-2", "recover-4-4"], before))


def a_joined_survivor_starts_before_the_first_pod(operator: Operator) -> None:
    operator.install("--set nodes=1,bootstrapNodes=1")
    operator.fails("--set nodes=2,settings.existing=true", "takes two upgrades")
    for step in ("settings.existing=true", "nodes=2"):
        operator.upgrade(f"--set {step}")
        operator.wait_ready()

    def has_two_replicas() -> bool:
        ran = operator.pods.run(1, ["replicas", f"--addr={RELEASE}:6379"])
        return ran.returncode == 0 and "With 2 replicas" in ran.stdout

    wait_until("the second node has its replicas", has_two_replicas)
    lose(operator, 1)
    options = operator.follow(operator.fails("--set 'recover.survivors={2},recover.lost={1}'", "Stop all nodes"))
    operator.kubelet.down = set()
    assert "Pod cache-1 isn't started" in operator.upgrade(options)
    operator.wait_ready()
    equal(list(operator.pods.processes), [2])
    operator.upgrade()
    operator.wait_ready()
    equal(operator.keys(1), KEYS)


TESTS = (
    the_previous_release_is_upgraded_and_rolled_back,
    an_override_counts_for_one_upgrade,
    helm_goes_on_after_kubectl_scale,
    a_scaled_count_outlives_the_statefulset,
    volumes_grow_without_a_restart,
    a_restore_from_a_bucket_runs_once,
    two_survivors_of_five_recover_once,
    a_joined_survivor_starts_before_the_first_pod,
)


def main() -> None:
    tests = {test.__name__: test for test in TESTS}
    assert tests.keys() >= set(sys.argv[1:]), f"name some of {list(tests)}"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as servers:
        plane = ControlPlane(pathlib.Path(folder), servers)
        for name in sys.argv[1:] or tests:
            with contextlib.ExitStack() as stack:
                operator = Operator(plane, stack)
                tests[name](operator)
                operator.uninstall()
            print(f"ok      {name}", flush=True)


if __name__ == "__main__":
    main()
